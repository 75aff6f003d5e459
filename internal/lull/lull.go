// Package lull is a moment in which balancers hold back what clients send, so that the lead of etcd
// can change hands while no write is on its way. A leader that hands over drops what is proposed meanwhile
// (Ongaro's thesis, 3.10) and tells no other member: such a write waits for seconds, and fails. See ADR 0047.
package lull

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

// Path of a server's or worker's agent takes POST without arguments, from a server, a node with a member of etcd, or an
// administrator: a lull has begun at its balancer when it answers.
const Path = "/v1/lull"

const (
	// length is that of a lull. Nobody ends one, so nobody can fail to.
	length = 90 * time.Millisecond
	// ebb is the time that requests get to reach etcd's leader, when they have passed a balancer just before.
	ebb = 40 * time.Millisecond
	// stragglers is by how much the lulls of balancers may begin apart. The
	// rest of one, after this and ebb, is for the handover.
	stragglers = 20 * time.Millisecond
	// latecomers is how long others are waited for at first, when a server has answered: a busy agent may have to shake hands.
	latecomers = 200 * time.Millisecond
	// patience bounds each asking.
	patience = 500 * time.Millisecond
	// mostWorkers are asked, at a millisecond or two for each handshake. Hundreds would make the servers late, whose lulls count most.
	mostWorkers = 32
)

// Gate is where what clients send waits during a lull. The zero value is open. It may be used by several goroutines.
type Gate struct {
	over atomic.Pointer[time.Time] // the end of the last lull; nil: there was none
}

// Begin shuts the gate for 90 ms from now. It does not block.
func (g *Gate) Begin() { g.over.Store(new(time.Now().Add(length))) }

// Shut is how long the present lull goes on; 0 if there is none. Who has waited so long passes without asking again:
// lulls that follow each other starve nobody.
func (g *Gate) Shut() time.Duration {
	if over := g.over.Load(); over != nil {
		return max(0, time.Until(*over))
	}
	return 0
}

// Await has a lull begin at the balancers of the servers, and of the workers unless they are over 32, and returns when etcd's lead should be handed over: 40 to
// 60 ms after the first server's has begun. If one is late for that, all that have answered are asked once more: the busiest, whose lull counts
// most, is the likeliest to be. Where none answers it returns at once or after half a second, and the handover
// is as etcd's own. begin must end with its context; it is called for all nodes at a time, and not waited for beyond that.
// It should keep its connections: the second asking has no time for handshakes.
func Await(ctx context.Context, spec *cluster.Spec, begin func(context.Context, cluster.Node) error) {
	nodes := spec.Servers()
	if workers := spec.Workers(); len(workers) <= mostWorkers {
		nodes = slices.Concat(nodes, workers)
	}
	begun, first := ask(ctx, nodes, begin, latecomers)
	if time.Since(first) > stragglers {
		begun, _ = ask(ctx, begun, begin, stragglers)
	}
	if len(begun) == 0 {
		return
	}
	pause.For(ctx, ebb)
}

// ask returns the nodes whose lull has begun, within that time after the first server's, and when the first of all did. An idle worker
// answers long before busy servers do, and must not have them given up.
func ask(ctx context.Context, nodes []cluster.Node, begin func(context.Context, cluster.Node) error, within time.Duration) (begun []cluster.Node, first time.Time) {
	ctx, enough := context.WithTimeout(ctx, patience)
	defer enough()
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, n := range nodes {
		all.Go(func() {
			if begin(ctx, n) != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if begun = append(begun, n); len(begun) == 1 {
				first = time.Now()
			}
			if n.Role == cluster.RoleServer {
				time.AfterFunc(within, enough)
			}
		})
	}
	all.Wait()
	return begun, first
}
