package podnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
	"kuorum/internal/pause"
)

// refusal is a policy that the kernel does not take. It lets nothing through until it is another
// one, or is taken: pods that somebody wanted to protect must not be open because of how.
type refusal struct {
	policy *netpolicy.Policy
	why    error
	joint  bool // it would take it alone
}

const (
	// tellPatience is with the API, for an Event that nobody waits for.
	tellPatience = 2 * time.Second
	// tellTries take an hour together, with pauses that double. So long the API would have kept the Event.
	tellTries = 12
)

// shut is a policy that selects the same pods, for the same directions, and lets nothing through.
func shut(p netpolicy.Policy) netpolicy.Policy {
	p.Spec.Ingress, p.Spec.Egress = nil, nil
	return p
}

func keyOf(p netpolicy.Policy) kubeapi.Key {
	return kubeapi.Key{Namespace: p.Metadata.Namespace, Name: p.Metadata.Name}
}

// load has the kernel keep the policies of w, which are those that are known. When it refuses them, and would take them without their
// rules, some are shut from now on, in w too: those that it refuses alone; if that is not enough, the latest; at last all. An Event says so.
func (k *Keeper) load(ctx context.Context, w netpolicy.World) error {
	err := k.kernel.put(w)
	if err == nil || ctx.Err() != nil || len(w.Policies) == 0 {
		return err
	}
	without := w
	without.Policies = make([]netpolicy.Policy, len(w.Policies))
	for i, p := range w.Policies {
		without.Policies[i] = shut(p)
	}
	if k.kernel.try(without) != nil {
		k.regret(ctx, w, err)
		return err // it is none of the policies
	}
	refused := k.blame(ctx, w)
	shutAmong(w, refused)
	for _, suspect := range []func(netpolicy.Policy) bool{k.latest(), func(netpolicy.Policy) bool { return true }} {
		why := k.kernel.try(w)
		if why == nil || ctx.Err() != nil {
			break
		}
		for _, p := range w.Policies {
			if len(p.Spec.Ingress)+len(p.Spec.Egress) > 0 && suspect(p) {
				refused[keyOf(p)] = refusal{policy: &p, why: why, joint: true}
			}
		}
		shutAmong(w, refused)
	}
	if len(refused) == 0 {
		return err
	}
	if err := k.kernel.put(w); err != nil {
		return err
	}
	k.refuse(ctx, refused)
	return nil
}

func shutAmong(w netpolicy.World, refused map[kubeapi.Key]refusal) {
	for i, p := range w.Policies {
		if _, is := refused[keyOf(p)]; is {
			w.Policies[i] = shut(p)
		}
	}
}

// latest makes a function that tells whether a policy has come or changed since the last load that succeeded.
func (k *Keeper) latest() func(netpolicy.Policy) bool {
	had := make(map[kubeapi.Key]netpolicy.Policy, len(k.taken))
	for _, p := range k.taken {
		had[keyOf(p)] = p
	}
	return func(p netpolicy.Policy) bool { return !reflect.DeepEqual(had[keyOf(p)], p) }
}

// regret tells who has made the latest policies that the kernel takes nothing, so that not even their pods can be shut.
func (k *Keeper) regret(ctx context.Context, w netpolicy.World, why error) {
	latest := k.latest()
	for _, p := range w.Policies {
		if latest(p) {
			k.tell(ctx, p.Metadata, fmt.Sprintf("The kernel of %s takes no rules, so this policy does not count there as it is now, and no new pod starts: %v", k.Node, why))
		}
	}
}

// blame finds the policies of w that the kernel does not take, by halves: one among a thousand takes twenty tries.
func (k *Keeper) blame(ctx context.Context, w netpolicy.World) map[kubeapi.Key]refusal {
	all := map[kubeapi.Key]refusal{}
	why := k.kernel.try(w)
	if why == nil || ctx.Err() != nil {
		return all
	}
	if len(w.Policies) == 1 {
		p := w.Policies[0]
		all[keyOf(p)] = refusal{policy: &p, why: why}
		return all
	}
	for half := range slices.Chunk(w.Policies, (len(w.Policies)+1)/2) {
		w.Policies = half
		maps.Copy(all, k.blame(ctx, w))
	}
	return all
}

// refuse remembers policies that are shut, and says so to who has made them. What has changed meanwhile
// is another one.
func (k *Keeper) refuse(ctx context.Context, refused map[kubeapi.Key]refusal) {
	for which, r := range refused {
		k.mu.Lock()
		now := k.policies.Known[which]
		same := reflect.DeepEqual(now, r.policy)
		if same {
			k.refused[which] = refusal{now, r.why, r.joint}
		}
		k.mu.Unlock()
		if same {
			k.Log.Error("the kernel does not take a NetworkPolicy, so it lets nothing through", "namespace", which.Namespace, "policy", which.Name, "reason", r.why)
			k.tell(ctx, now.Metadata, fmt.Sprintf("The kernel of %s does not take this policy, so it lets nothing through there: %v", k.Node, r.why))
		}
	}
}

// reconsider looks whether policies that are shut would be taken now: the kernel may have a module more, or memory again.
func (k *Keeper) reconsider(ctx context.Context) {
	boxes, _ := k.Gate.read(k.records) // align tells of the error
	k.mu.Lock()
	refused := maps.Clone(k.refused)
	w, _, known := k.world(boxes)
	k.mu.Unlock()
	if !known {
		return
	}
	for i, p := range w.Policies {
		if r := refused[keyOf(p)]; r.joint {
			w.Policies[i] = *r.policy
		}
	}
	together := sync.OnceValue(func() error { return k.kernel.try(w) })
	for which, r := range refused {
		alone := w
		alone.Policies = []netpolicy.Policy{*r.policy}
		if ctx.Err() != nil || r.joint && together() != nil || !r.joint && k.kernel.try(alone) != nil {
			continue
		}
		k.mu.Lock()
		delete(k.refused, which)
		k.mu.Unlock()
		k.poke()
	}
}

// tell has an Event made, unless that is the last one about this policy; the next agent finds it to be there. It does not block.
func (k *Keeper) tell(ctx context.Context, m netpolicy.Metadata, message string) {
	which := kubeapi.Key{Namespace: m.Namespace, Name: m.Name}
	if k.told[which] == m.UID+message {
		return
	}
	k.told[which] = m.UID + message
	about := kubeapi.Reference{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy", Namespace: m.Namespace, Name: m.Name, UID: m.UID}
	path, body := kubeapi.Warning(about, "NotTaken", message)
	k.telling.Go(func() { k.createEvent(ctx, path, body) })
}

// createEvent tries again while the API is away, or etcd takes no writes.
func (k *Keeper) createEvent(ctx context.Context, path, body string) {
	for try := range tellTries {
		limited, cancel := context.WithTimeout(ctx, tellPatience)
		err := k.API.Create(limited, path, body, nil)
		cancel()
		if err == nil || errors.Is(err, kubeapi.ErrConflict) {
			return
		}
		if try == 0 {
			k.Log.Warn("cannot make an Event about a NetworkPolicy, will try again", "reason", err)
		}
		if !pause.For(ctx, tellPatience<<try) {
			return
		}
	}
}

// kept is a policy as the kernel is to have it. The mutex is held.
func (k *Keeper) kept(which kubeapi.Key, p *netpolicy.Policy) netpolicy.Policy {
	if r, refused := k.refused[which]; refused && r.policy == p {
		return shut(*p)
	}
	return *p
}

// forgive forgets policies that have changed, or have gone. The mutex is held.
func (k *Keeper) forgive() {
	maps.DeleteFunc(k.refused, func(which kubeapi.Key, r refusal) bool { return k.policies.Known[which] != r.policy })
}

// shutErr says which policies are shut; nil: none. The mutex is held.
func (k *Keeper) shutErr() error {
	var all []string
	for which, r := range k.refused {
		all = append(all, fmt.Sprintf("%s/%s: %v", which.Namespace, which.Name, r.why))
	}
	if len(all) == 0 {
		return nil
	}
	slices.Sort(all)
	return fmt.Errorf("the kernel does not take these policies, so they let nothing through: %s", strings.Join(all, "; "))
}
