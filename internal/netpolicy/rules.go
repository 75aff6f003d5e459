package netpolicy

import (
	"net/netip"

	"kuorum/internal/nftable"
)

// Family says of which addresses rules are. Those of each are in a table of their own.
type Family int

// The families. IPv4Only is for a cluster whose pods have no other addresses: what they send by IPv6 is dropped.
// Where they have both, each machine needs the rules of IPv4 and those of IPv6.
const (
	IPv4Only Family = iota
	IPv4
	IPv6
)

// Table is what the rules are in.
func (f Family) Table() nftable.Table {
	if f == IPv6 {
		return nftable.Table{Family: nftable.IP6, Name: "kuorum-policy"}
	}
	return nftable.Table{Family: nftable.Inet, Name: "kuorum-policy"}
}

func (f Family) ip() nftable.Version {
	if f == IPv6 {
		return nftable.IPv6
	}
	return nftable.IPv4
}

func (f Family) has(a netip.Addr) bool { return a.IsValid() && a.Is6() == (f == IPv6) }

// Rules are what nftables must have for a World. Without policies it has none: then there is no table.
type Rules struct {
	family Family
	vxlan  uint16 // as the World has it
	sets   map[string]set
	chains map[string][]line // without those of base, which never change
	// What they were made of, for the next Compile.
	balancer Balancer
	census   census
	plans    map[policyID]*plan
}

// set is a set or a map. Sets of one name differ in their elements only.
type set struct {
	nftable.Set
	elements []string // in order, each once
}

// line is a rule of a chain: what is in both party and traffic has the verdict.
type line struct {
	party
	traffic
	verdict verdict
}

// party is who the other end of a connection may be. The zero value is everybody.
type party struct {
	source bool   // whether a packet has its address as that, or as its destination
	pods   string // the set that has it, or
	block  nftable.Range
}

// traffic is what a connection may lead to. The zero value is everything.
type traffic struct {
	protocol    nftable.Protocol
	first, last uint16 // ports of the destination, both included; 0: all
	named       string // or the set that has its address and port
	translated  bool   // only what was sent to another address, and led there
}

// verdict is accept, drop, abstain (the next policy is asked), or the name of a chain that is asked, which has a slash.
type verdict string

const accept, drop, abstain verdict = "accept", "drop", "return"

func (l line) terms(ip nftable.Version) (terms []nftable.Term) {
	other := ip.Destination()
	if l.source {
		other = ip.Source()
	}
	switch {
	case l.pods != "":
		terms = append(terms, nftable.In(l.pods, other))
	case l.block != nftable.Range{}:
		terms = append(terms, nftable.Within(other, l.block))
	}
	switch {
	case l.named != "":
		terms = append(terms, nftable.In(l.named, ip.Destination(), l.protocol.Port()))
	case l.first != 0:
		terms = append(terms, nftable.Ports(l.protocol, l.first, l.last))
	case l.protocol != 0:
		terms = append(terms, nftable.Carries(l.protocol))
	}
	if l.translated {
		terms = append(terms, nftable.Translated())
	}
	return append(terms, l.verdict.term())
}

func (v verdict) jumps() bool { return v != accept && v != drop && v != abstain }

func (v verdict) term() nftable.Term {
	switch v {
	case accept:
		return nftable.Accept()
	case drop:
		return nftable.Drop()
	case abstain:
		return nftable.Return()
	}
	return nftable.Jump(string(v))
}

// What the names of links begin with: the CNI plugin ptp names those to pods, flannel those to the pods of other machines.
const podLinks, overlayLinks = "veth", "flannel"

// base is how packets come to the chains of the pods that they are from and for. Each direction has a chain of its
// own on the forward hook, because accept ends that one only, and a packet must pass both. A pod that reaches itself
// through a Service comes by here too, and no policy may forbid that.
func (r Rules) base(x *nftable.Transaction) {
	const raw, filter = -300, 0 // priorities, by nft's names: raw is before connections are tracked
	x.AddBaseChain("sources", nftable.Prerouting, raw)
	x.AddBaseChain("egress", nftable.Forward, filter)
	x.AddBaseChain("egress-node", nftable.Input, filter)
	x.AddBaseChain("ingress", nftable.Forward, filter+1)
	sources(x, r.family)
	if r.vxlan != 0 {
		overlay(x, r.vxlan)
	}
	from, to := r.family.ip().Source(), r.family.ip().Destination()
	x.AddRule("egress", nftable.Established(), nftable.Accept())
	x.AddRule("egress", nftable.In("itself", from, to), nftable.Accept())
	x.AddRule("egress", nftable.Lead(from, "egress-pods"))
	x.AddRule("egress-node", nftable.Established(), nftable.Accept())
	x.AddRule("egress-node", nftable.Lead(from, "egress-pods"))
	x.AddRule("ingress", nftable.Established(), nftable.Accept())
	x.AddRule("ingress", nftable.In("itself", from, to), nftable.Accept())
	x.AddRule("ingress", nftable.Lead(to, "ingress-pods"))
}

// sources drops what comes from a pod's link unless its source is an address that is routed there:
// all other rules know pods by their addresses.
func sources(x *nftable.Transaction, f Family) {
	x.AddRule("sources", nftable.NotFrom(podLinks), nftable.Accept())
	nobody := netip.IPv4Unspecified() // the search for a route lets it through to everybody on the link
	switch f {
	case IPv4Only: // links give themselves addresses of IPv6 all the same
		x.AddRule("sources", nftable.IsIPv6(), nftable.Drop())
	case IPv6:
		nobody = netip.IPv6Unspecified()
		// The addresses that links give themselves are to find neighbours, which no policy may forbid. No policy knows
		// them, so they are for nothing else.
		ofLink := nftable.Within(f.ip().Source(), nftable.RangeOf(netip.MustParsePrefix("fe80::/10")))
		x.AddRule("sources", ofLink, nftable.FindsNeighbour(), nftable.Accept())
		x.AddRule("sources", ofLink, nftable.Drop())
		x.AddRule("egress-node", nftable.FindsNeighbour(), nftable.Accept())
	}
	x.AddRule("sources", nftable.Within(f.ip().Source(), nftable.Range{First: nobody, Last: nobody}), nftable.Drop())
	x.AddRule("sources", nftable.NoRouteBack(), nftable.Drop())
}

// overlay keeps pods from the machines' port of VXLAN: what they sent there would come out of it as from whatever pod it
// says. Pods may have such a port of their own. It takes hooks at which Services have become their endpoints, and the
// machine that is sent to must help: its address in the overlay looks like a pod's to all others.
func overlay(x *nftable.Transaction, port uint16) {
	vxlan := nftable.Ports(nftable.UDP, port, port)
	x.AddRule("egress", vxlan, nftable.From(podLinks), nftable.NotTo(podLinks), nftable.NotTo(overlayLinks), nftable.Drop())
	x.AddRule("egress-node", vxlan, nftable.From(podLinks), nftable.Drop())
	x.AddRule("egress-node", vxlan, nftable.From(overlayLinks), nftable.Drop())
}
