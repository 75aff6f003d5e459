package netpolicy

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kuorum/internal/nftable"
)

// located is a pod with its address as nft writes it.
type located struct {
	Pod
	address string
}

func (p *located) compare(other *located) int {
	if order := strings.Compare(p.address, other.address); order != 0 {
		return order
	}
	return cmp.Or(cmp.Compare(p.Namespace, other.Namespace), cmp.Compare(p.Name, other.Name))
}

type label struct{ key, value string }

// census is the pods of all machines, and their namespaces.
type census struct {
	pods       []*located // in the order of their addresses, so that sets are too
	labelled   map[label][]*located
	namespaces map[string]map[string]string // labels, by name
}

// newCensus leaves out pods without an address of the family: there is nothing yet that could send a packet.
func newCensus(w World, f Family) census {
	c := census{labelled: make(map[label][]*located, len(w.Pods)), namespaces: w.Namespaces}
	for _, p := range w.Pods {
		if address := p.Address.Unmap(); f.has(address) {
			c.pods = append(c.pods, &located{p, address.String()})
		}
	}
	slices.SortFunc(c.pods, (*located).compare)
	for _, p := range c.pods {
		for key, value := range p.Labels {
			c.labelled[label{key, value}] = append(c.labelled[label{key, value}], p)
		}
	}
	return c
}

// candidates are the pods that conditions may hold for: those that have the rarest label of them. To look at all
// pods for each selector would be most of the work. The caller must not change what it gets.
func (c census) candidates(conditions conditions) []*located {
	fewest := c.pods
	for _, e := range conditions {
		if e.Operator != "In" || len(e.Values) != 1 {
			continue
		}
		if some := c.labelled[label{e.Key, e.Values[0]}]; len(some) < len(fewest) {
			fewest = some
		}
	}
	return fewest
}

// without are the pods that other lacks, or that are different there in anything that a group asks for.
func (c census) without(other census) census {
	rest := census{namespaces: c.namespaces}
	relabelled := map[string]bool{}
	for name, labels := range c.namespaces {
		others, known := other.namespaces[name]
		relabelled[name] = !known || !maps.Equal(labels, others)
	}
	for _, p := range c.pods {
		i, found := slices.BinarySearchFunc(other.pods, p, (*located).compare)
		if !found || relabelled[p.Namespace] || !maps.Equal(p.Labels, other.pods[i].Labels) || !slices.Equal(p.Ports, other.pods[i].Ports) {
			rest.pods = append(rest.pods, p)
		}
	}
	return rest
}

// touches tells whether one of the pods is of the group.
func (c census) touches(g group) bool {
	return slices.ContainsFunc(c.pods, func(p *located) bool { return g.has(p, c) })
}

// group is what a set is made of. Groups whose sets have one name are the same.
type group interface {
	name() string // of its set
	has(p *located, in census) bool
	// set appends its elements to an empty slice, which may have room for them.
	set(of census, f Family, elements []string) set
}

// selected are the pods that a peer means, on all machines.
type selected struct {
	pods      conditions
	namespace string     // the only one that they may be in, unless
	anywhere  bool       // it is any
	around    conditions // for which these hold
}

func meant(namespace string, p Peer) selected {
	s := selected{namespace: namespace}
	if p.NamespaceSelector != nil {
		s = selected{anywhere: true, around: p.NamespaceSelector.conditions()}
	}
	if p.PodSelector != nil {
		s.pods = p.PodSelector.conditions()
	}
	return s
}

func (s selected) name() string {
	where := s.namespace
	if s.anywhere {
		where = s.around.String()
	}
	return setName(where, s.pods.String(), s.String())
}

func (s selected) String() string {
	if !s.anywhere {
		return "namespace " + s.namespace + ", pods " + s.pods.String()
	}
	return "namespaces " + s.around.String() + ", pods " + s.pods.String()
}

func (s selected) has(p *located, in census) bool {
	if !s.anywhere {
		return p.Namespace == s.namespace && s.pods.hold(p.Labels)
	}
	// A pod may be known before its namespace, of which nobody can say then what labels it lacks.
	labels, known := in.namespaces[p.Namespace]
	return known && s.around.hold(labels) && s.pods.hold(p.Labels)
}

func (s selected) set(of census, f Family, elements []string) set {
	for _, p := range of.candidates(s.pods) {
		if s.has(p, of) {
			elements = append(elements, p.address)
		}
	}
	return set{nftable.Set{Key: []nftable.Field{f.ip().Source()}, Comment: s.String()}, slices.Compact(elements)}
}

// namedPort is the addresses and ports that pods, on all machines, call port. Both directions
// share it: either way it is the destination that has the name.
type namedPort struct {
	protocol nftable.Protocol
	port     string
}

func (n namedPort) name() string { return "ports/" + n.protocol.String() + "/" + n.port }

func (n namedPort) is(p NamedPort) bool {
	return p.Name == n.port && strings.EqualFold(p.Protocol, n.protocol.String())
}

func (n namedPort) has(p *located, _ census) bool { return slices.ContainsFunc(p.Ports, n.is) }

func (n namedPort) set(of census, f Family, elements []string) set {
	for _, pod := range of.pods {
		for _, p := range pod.Ports {
			if n.is(p) {
				elements = append(elements, pod.address+" . "+strconv.Itoa(p.Port))
			}
		}
	}
	slices.Sort(elements)
	return set{nftable.Set{Key: []nftable.Field{f.ip().Destination(), n.protocol.Port()}}, slices.Compact(elements)}
}
