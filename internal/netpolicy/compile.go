package netpolicy

import (
	"cmp"
	"maps"
	"slices"

	"kuorum/internal/nftable"
)

// Compile makes the rules of a machine for a family. A peer whose addresses are of the other one is nobody. An address that two pods
// have, because one of them is about to go, is both of them to others, and is kept to the policies of one. A machine without
// any pod that a policy selects has rules too: its pods could pretend to be others to those of other machines.
//
// Whatever before is, the zero value too, the rules are the same; they are made sooner where its world was much like w: the chains
// of policies that have not changed are kept, and the sets that no pod has entered or left. The rules before stay as they are.
// The new ones keep parts of w: nobody may change its maps and slices afterwards.
func Compile(w World, f Family, before Rules) Rules {
	if len(w.Policies) == 0 {
		return Rules{family: f}
	}
	if before.family != f || !before.balancer.Equal(w.Balancer) {
		before = Rules{}
	}
	r := Rules{
		family: f, vxlan: w.VXLAN, sets: make(map[string]set, len(before.sets)), chains: make(map[string][]line, len(before.chains)),
		balancer: w.Balancer, census: newCensus(w, f), plans: make(map[policyID]*plan, len(before.plans)),
	}
	selections := r.selecting(w.Policies)
	r.adopt(selections, before)
	var itself []string
	address := f.ip().Source()
	for _, d := range directions() {
		var leads []string
		for pod, chain := range r.isolate(d, selections, before) {
			itself = append(itself, pod+" . "+pod)
			leads = append(leads, pod+" : goto "+chain)
		}
		slices.Sort(leads)
		r.sets[d.name+"-pods"] = set{nftable.Set{Key: []nftable.Field{address}, Leads: true}, leads}
	}
	slices.Sort(itself)
	r.sets["itself"] = set{nftable.Set{Key: []nftable.Field{address, address}}, slices.Compact(itself)}
	return r
}

type policyID struct{ namespace, name string }

// selection is a policy with the pods of this machine that it selects.
type selection struct {
	*Policy
	pods []*located
}

// selecting are the policies, in order, that select any pod of this machine. The others have no rules here.
func (r Rules) selecting(policies []Policy) (selections []selection) {
	for i := range policies {
		s := selection{Policy: &policies[i]}
		conditions := s.Spec.PodSelector.conditions()
		for _, pod := range r.census.candidates(conditions) {
			if pod.Here && pod.Namespace == s.Metadata.Namespace && conditions.hold(pod.Labels) {
				s.pods = append(s.pods, pod)
			}
		}
		if len(s.pods) > 0 {
			selections = append(selections, s)
		}
	}
	slices.SortFunc(selections, func(a, b selection) int {
		return cmp.Or(cmp.Compare(a.Metadata.Namespace, b.Metadata.Namespace), cmp.Compare(a.Metadata.Name, b.Metadata.Name))
	})
	return selections
}

// adopt gives r the chains of these policies, and the sets that they name: those of before that still hold, or new ones.
func (r Rules) adopt(selections []selection, before Rules) {
	come, gone := r.census.without(before.census), before.census.without(r.census)
	for _, s := range selections {
		id := policyID{s.Metadata.Namespace, s.Metadata.Name}
		p := before.plans[id]
		if p == nil || !p.fits(s.Spec) {
			p = newPlan(*s.Policy, r.family, r.balancer)
		}
		r.plans[id] = p
		maps.Copy(r.chains, p.chains)
		for name, g := range p.groups {
			if _, done := r.sets[name]; done {
				continue
			}
			one, had := before.sets[name]
			if !had || come.touches(g) || gone.touches(g) {
				one = g.set(r.census, r.family, make([]string, 0, len(one.elements)+1))
			}
			r.sets[name] = one
		}
	}
}

// isolate says which chain of a direction the address of each pod leads to that is isolated, and makes those. Pods
// with the same policies share one.
func (r Rules) isolate(d direction, selections []selection, before Rules) map[string]string {
	policies := make(map[*located][]string, len(selections)) // their names
	for _, s := range selections {
		if !s.isolates(d) {
			continue
		}
		for _, pod := range s.pods {
			policies[pod] = append(policies[pod], s.Metadata.Name)
		}
	}
	chains := make(map[string]string, len(policies))
	for _, pod := range r.census.pods {
		names := policies[pod]
		if len(names) == 0 {
			continue
		}
		chain := chainName(d.name+"-pods", pod.Namespace, names...)
		chains[pod.address] = chain
		if lines, had := before.chains[chain]; had { // its name says all that is in it
			r.chains[chain] = lines
		} else if _, made := r.chains[chain]; !made {
			r.chains[chain] = asking(d, pod.Namespace, names)
		}
	}
	return chains
}

// asking is a chain that asks each of these policies, and drops what none accepts.
func asking(d direction, namespace string, policies []string) []line {
	lines := make([]line, 0, len(policies)+1)
	for _, name := range policies {
		lines = append(lines, line{verdict: verdict(chainName(d.name, namespace, name))})
	}
	return append(lines, line{verdict: drop})
}
