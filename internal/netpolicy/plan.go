package netpolicy

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// direction is one of the two that a policy may be for, each with its own isolation.
type direction struct {
	name  string // what its chains begin with
	kind  string // in PolicyTypes
	side  string // where a packet has the address of the other end
	rules func(PolicySpec) []Rule
	peers func(Rule) []Peer
}

func directions() []direction {
	return []direction{
		{"egress", "Egress", "daddr", func(s PolicySpec) []Rule { return s.Egress }, func(r Rule) []Peer { return r.To }},
		{"ingress", "Ingress", "saddr", func(s PolicySpec) []Rule { return s.Ingress }, func(r Rule) []Peer { return r.From }},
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

func newPlan(policy Policy, f Family) *plan {
	p := &plan{policy, f, map[string][]line{}, map[string]group{}}
	for _, d := range directions() {
		if p.isolates(d) {
			p.chains[chainName(d.name, p.Metadata.Namespace, p.Metadata.Name)] = p.lines(d)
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
		parties, services := p.parties(d.peers(r), d.side), p.services(r.Ports)
		if len(parties) > 1 && len(services) > 1 {
			ports := chainName(d.name+"-ports", p.Metadata.Namespace, p.Metadata.Name, strconv.Itoa(i))
			p.chains[ports] = pairs([]party{{}}, services, "accept")
			lines = append(lines, pairs(parties, []traffic{{}}, "jump "+ports)...)
			continue
		}
		lines = append(lines, pairs(parties, services, "accept")...)
	}
	return lines
}

func pairs(parties []party, services []traffic, verdict string) (lines []line) {
	for _, who := range parties {
		for _, what := range services {
			lines = append(lines, line{who, what, verdict})
		}
	}
	return lines
}

// parties are none where there are peers, but none that we can know.
func (p *plan) parties(peers []Peer, side string) (parties []party) {
	if len(peers) == 0 {
		return []party{{}}
	}
	for _, peer := range peers {
		if peer.IPBlock == nil {
			parties = append(parties, party{side: side, pods: p.needs(meant(p.Metadata.Namespace, peer))})
			continue
		}
		if block, except, ok := peer.IPBlock.ranges(p.family); ok {
			parties = append(parties, party{side: side, block: block, except: except})
		}
	}
	return parties
}

// ranges are not ok if one is of the other family: a block without one of its exceptions would be too large.
func (b IPBlock) ranges(f Family) (block netip.Prefix, except []netip.Prefix, ok bool) {
	for _, text := range append([]string{b.CIDR}, b.Except...) {
		p, err := netip.ParsePrefix(text)
		if err != nil || !f.has(p.Addr()) {
			return block, nil, false
		}
		except = append(except, p.Masked())
	}
	return except[0], except[1:], true
}

// services are what connections may lead to.
func (p *plan) services(ports []Port) (services []traffic) {
	if len(ports) == 0 {
		return []traffic{{}}
	}
	for _, one := range ports {
		t := traffic{protocol: strings.ToLower(cmp.Or(one.Protocol, "TCP"))}
		switch port := one.Port.(type) {
		case string:
			t.named = p.needs(namedPort{t.protocol, port})
		case float64:
			t.first = int(port)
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
