package podnet

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
)

const (
	// deafAfter is how long there may be no news from the API until that is worth telling.
	deafAfter = time.Minute
	// catchUp is for a watch that has begun anew to tell what it has missed, or that it must list.
	catchUp = time.Second
	// doubtFor is longer than a watch pauses and catches up, and shorter than the plugin waits.
	doubtFor = 7 * time.Second
)

// doubt holds new pods back while the watch of the policies is broken: after an outage kubelet may hear of a pod
// sooner than the Keeper does of its policy. Not for long, since pods that lose their sandbox must start without the API too.
type doubt struct {
	broken bool
	until  time.Time             // when it has caught up, once it is whole
	asked  map[Sandbox]time.Time // first, in this break
}

// note takes how the watch is now.
func (d *doubt) note(policies *kubeapi.Store[netpolicy.Policy]) {
	was := d.broken
	if d.broken = policies.Behind(); was && !d.broken {
		d.until = time.Now().Add(catchUp)
	}
}

// about is why that pod should wait for the watch; nil: it need not, or has done so for long enough.
func (d *doubt) about(box Sandbox) error {
	now := time.Now()
	if !d.broken && !now.Before(d.until) {
		clear(d.asked)
		return nil
	}
	if d.asked[box].IsZero() {
		d.asked[box] = now
	}
	if now.Sub(d.asked[box]) >= doubtFor {
		return nil
	}
	return errors.New("this machine's agent may have missed NetworkPolicies while it did not reach the API")
}

// deafness is a time in which the API does not tell of all that policies speak of. It matters to new pods
// only: the kernel has the policies of the others.
type deafness struct {
	since  time.Time // zero: it tells
	before []Sandbox // the pods that were here then
	held   error     // why others wait, or should have
}

// hear keeps deaf as things are now.
func (k *Keeper) hear() {
	boxes, _ := k.Gate.read() // align tells of the error
	k.mu.Lock()
	defer k.mu.Unlock()
	var why error
	switch {
	case k.policies.Failed != nil:
		why = unheard("NetworkPolicies", k.policies.Failed)
	case k.pods.Failed != nil:
		why = unheard("pods", k.pods.Failed)
	case k.namespaces.Failed != nil:
		why = unheard("namespaces", k.namespaces.Failed)
	default:
		k.deaf = deafness{}
		return
	}
	if k.deaf.since.IsZero() {
		k.deaf = deafness{since: time.Now(), before: boxes}
	}
	for _, box := range boxes {
		if time.Since(k.deaf.since) < deafAfter || slices.Contains(k.deaf.before, box) {
			continue
		}
		switch {
		case k.missing(box) != nil:
			k.deaf.held = fmt.Errorf("new pods wait: %w", why)
		case k.policies.Failed != nil:
			k.deaf.held = fmt.Errorf("pods have started with NetworkPolicies that may be out of date: %w", why)
		}
	}
}
