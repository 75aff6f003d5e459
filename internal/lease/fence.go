package lease

import (
	"context"
	"encoding/json"
	"net/url"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/kubeapi"
)

// Follower tells of a collection as kubeapi.Client.Follow does: in order, and never of the past again.
type Follower interface {
	Follow(ctx context.Context, path string, heed func(kubeapi.Event))
}

// Fence ends a process that has led as soon as another node's has the lease. Left to itself it would work on
// for its renew deadline, also when it has seen that (ADR 0050).
type Fence struct {
	Self     string // this node's name
	Election cluster.LeaderElection
	API      Follower
	// Process is the program's on this node, and a time since which that runs; 0: there is none.
	Process func() (pid int, since time.Time)
	// Kill ends that process at once, if it is still there; heir is the node that leads. It must not block.
	Kill func(pid int, heir string)
}

// Run follows the lease until ctx ends.
func (f Fence) Run(ctx context.Context) {
	led := 0 // the process that was last seen to hold the lease
	only := "?fieldSelector=" + url.QueryEscape("metadata.name="+f.Election.ResourceName)
	f.API.Follow(ctx, collection(f.Election)+only, func(e kubeapi.Event) {
		var o object
		if e.Kind != kubeapi.Put || json.Unmarshal(e.Object, &o) != nil {
			return
		}
		switch r := o.record(); r.Holder() {
		case "": // it may take it again, and nobody else works
		case f.Self:
			pid, since := f.Process()
			since = time.Now().Add(-time.Since(since)) // by the clock as it is now: it may have been set
			if r.Renewed.After(since) {                // else it is that of the process before
				led = pid
			}
		default:
			if led != 0 {
				f.Kill(led, r.Holder())
			}
			led = 0
		}
	})
}
