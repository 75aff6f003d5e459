package netpolicy

import (
	"net/netip"
	"reflect"
	"slices"
	"strconv"

	"kuorum/internal/nftable"
)

// direction is one of the two that a policy may be for, each with its own isolation.
type direction struct {
	name   string // what its chains begin with
	kind   string // in PolicyTypes
	source bool   // whether the other end is a packet's source
	rules  func(PolicySpec) []Rule
	peers  func(Rule) []Peer
}

func directions() []direction {
	return []direction{
		{"egress", "Egress", false, func(s PolicySpec) []Rule { return s.Egress }, func(r Rule) []Peer { return r.To }},
		{"ingress", "Ingress", true, func(s PolicySpec) []Rule { return s.Ingress }, func(r Rule) []Peer { return r.From }},
	}
}

// plan is what a policy comes to, whatever pods there are: chains, and the groups whose sets they name.
// It never changes once it is made.
type plan struct {
	Policy
	family Family
	chains map[string][]line
	groups map[string]group // by the names of their sets
}

func newPlan(policy Policy, f Family, b Balancer) *plan {
	p := &plan{policy, f, map[string][]line{}, map[string]group{}}
	for _, d := range directions() {
		if !p.isolates(d) {
			continue
		}
		chain := chainName(d.name, p.Metadata.Namespace, p.Metadata.Name)
		p.chains[chain] = p.lines(d)
		if !d.source {
			p.chains[chain] = slices.Insert(p.chains[chain], 0, b.lines(p, chain)...)
		}
	}
	return p
}

// fits tells whether p is still the plan of its policy, which says this now. Whom it selects is no matter of a plan.
func (p *plan) fits(s PolicySpec) bool {
	return slices.Equal(p.Spec.PolicyTypes, s.PolicyTypes) && sameRules(p.Spec.Ingress, s.Ingress) && sameRules(p.Spec.Egress, s.Egress)
}

func sameRules(a, b []Rule) bool { return identical(a, b) || reflect.DeepEqual(a, b) }

func (p *Policy) isolates(d direction) bool { return slices.Contains(p.Spec.PolicyTypes, d.kind) }

// lines accept what a policy lets through: each peer of a rule with each of its ports. Where there are several of both
// the ports have a chain of their own, to which the peers lead: there is no line for each pair.
func (p *plan) lines(d direction) (lines []line) {
	for i, r := range d.rules(p.Spec) {
		parties, services := p.parties(d, d.peers(r)), p.services(r.Ports)
		if len(parties) > 1 && len(services) > 1 {
			ports := chainName(d.name+"-ports", p.Metadata.Namespace, p.Metadata.Name, strconv.Itoa(i))
			p.chains[ports] = pairs([]party{{}}, services, accept)
			lines = append(lines, pairs(parties, []traffic{{}}, verdict(ports))...)
			continue
		}
		lines = append(lines, pairs(parties, services, accept)...)
	}
	return lines
}

func pairs(parties []party, services []traffic, v verdict) (lines []line) {
	for _, who := range parties {
		for _, what := range services {
			lines = append(lines, line{who, what, v})
		}
	}
	return lines
}

// parties are none where there are peers, but none that we can know.
func (p *plan) parties(d direction, peers []Peer) (parties []party) {
	if len(peers) == 0 {
		return []party{{}}
	}
	for _, peer := range peers {
		if peer.IPBlock == nil {
			parties = append(parties, party{source: d.source, pods: p.needs(meant(p.Metadata.Namespace, peer))})
			continue
		}
		for _, block := range peer.IPBlock.ranges(p.family) {
			parties = append(parties, party{source: d.source, block: block})
		}
	}
	return parties
}

// ranges are what the exceptions leave of a block. They are none if any of it is of the other family: a block without one
// of its exceptions would be too large.
func (b IPBlock) ranges(f Family) []nftable.Range {
	var all []nftable.Range
	for _, text := range append([]string{b.CIDR}, b.Except...) {
		p, err := netip.ParsePrefix(text)
		if err != nil || !f.has(p.Addr()) {
			return nil
		}
		all = append(all, nftable.RangeOf(p))
	}
	return subtract(all[0], all[1:])
}

// subtract cuts parts out of a range, and sorts them for that. They may overlap, and lie beside it.
func subtract(rest nftable.Range, parts []nftable.Range) (left []nftable.Range) {
	slices.SortFunc(parts, func(a, b nftable.Range) int { return a.First.Compare(b.First) })
	for _, part := range parts {
		if part.Last.Less(rest.First) || rest.Last.Less(part.First) {
			continue
		}
		if rest.First.Less(part.First) {
			left = append(left, nftable.Range{First: rest.First, Last: part.First.Prev()})
		}
		if !part.Last.Less(rest.Last) {
			return left
		}
		rest.First = part.Last.Next()
	}
	return append(left, rest)
}

// services are what connections may lead to. A protocol that the API did not have when this was written leads nowhere.
func (p *plan) services(ports []Port) (services []traffic) {
	if len(ports) == 0 {
		return []traffic{{}}
	}
	protocols := map[string]nftable.Protocol{"": nftable.TCP, "TCP": nftable.TCP, "UDP": nftable.UDP, "SCTP": nftable.SCTP}
	for _, one := range ports {
		protocol, known := protocols[one.Protocol]
		if !known {
			continue
		}
		t := traffic{protocol: protocol}
		switch port := one.Port.(type) {
		case string:
			t.named = p.needs(namedPort{protocol, port})
		case float64:
			t.first = uint16(port)
			t.last = max(t.first, one.EndPort)
		}
		services = append(services, t)
	}
	return services
}

// needs notes a group, and returns the name of its set.
func (p *plan) needs(g group) string {
	name := g.name()
	p.groups[name] = g
	return name
}
