package podnet

import (
	"fmt"
	"slices"
	"time"
)

// deafAfter is how long there may be no news from the API until that is worth telling.
const deafAfter = time.Minute

// deafness is a time in which the API does not tell of all that policies speak of. It matters to new pods
// only: the kernel has the policies of the others.
type deafness struct {
	since  time.Time // zero: it tells
	before []Sandbox // the pods that were here then
	held   error     // why others wait, or should have
}

// hear keeps deaf as things are now.
func (k *Keeper) hear() {
	boxes, _ := k.Gate.read(k.records) // align tells of the error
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
