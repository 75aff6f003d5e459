package netpolicy

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"kuorum/internal/nftset"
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

// Table is what the rules are in: family and name, as nft wants them.
func (f Family) Table() string {
	if f == IPv6 {
		return "ip6 kuorum-policy"
	}
	return "inet kuorum-policy"
}

// ip is what nft calls a packet's header.
func (f Family) ip() string {
	if f == IPv6 {
		return "ip6"
	}
	return "ip"
}

// address is what nft calls the type.
func (f Family) address() string {
	if f == IPv6 {
		return "ipv6_addr"
	}
	return "ipv4_addr"
}

func (f Family) has(a netip.Addr) bool { return a.IsValid() && a.Is6() == (f == IPv6) }

// Rules are what nftables must have for a World. Without policies it has none: then there is no table.
type Rules struct {
	family Family
	sets   map[string]set
	chains map[string][]line // without those of base, which never change
	// What they were made of, for the next Compile.
	census census
	plans  map[policyID]*plan
}

// set is a set or a map. Sets of one name differ in their elements only.
type set struct {
	kind     string   // what nft declares it with: set or map, and the type
	comment  string   // whom it means, for people who list the table
	elements []string // in order, each once
}

// line is a rule of a chain: what is in both party and traffic has the verdict.
type line struct {
	party
	traffic
	verdict string
}

// party is who the other end of a connection may be. The zero value is everybody.
type party struct {
	side   string // saddr or daddr: where a packet has its address
	pods   string // the set that has it, or
	block  netip.Prefix
	except []netip.Prefix // parts of the block that are not meant
}

// traffic is what a connection may lead to. The zero value is everything.
type traffic struct {
	protocol    string // tcp, udp or sctp
	first, last int    // ports of the destination, both included; 0: all
	named       string // or the set that has its address and port
}

// base is how packets come to the chains of the pods that they are from and for. Each direction has a chain of its
// own on the forward hook, because accept ends that one only, and a packet must pass both. A pod that reaches itself
// through a Service comes by here too, and no policy may forbid that.
//
// All of them know pods by their addresses. So what comes from a pod's link, which the CNI plugin ptp names, is dropped
// before unless its source is an address that is routed there.
const base = `add chain %[1]s sources { type filter hook prerouting priority raw; policy accept; }
add chain %[1]s egress { type filter hook forward priority filter; policy accept; }
add chain %[1]s egress-node { type filter hook input priority filter; policy accept; }
add chain %[1]s ingress { type filter hook forward priority filter + 1; policy accept; }
add rule %[1]s sources ` + Always + `
`

// Always is a rule that every table has, as nft prints it.
const Always = `iifname != "veth*" accept`

// known are the rules for packets whose source is one. Nodes' port 8472 is the overlay's: what a pod sends there comes out of it on
// another node, as from whatever pod it says. Pods may have such a port of their own.
const known = `add rule %[1]s sources udp dport 8472 fib daddr oifname != "flannel*" fib daddr oifname != "veth*" drop
add rule %[1]s sources fib saddr . iif oif missing drop
add rule %[1]s egress ct state established,related accept
add rule %[1]s egress %[2]s saddr . %[2]s daddr @itself accept
add rule %[1]s egress %[2]s saddr vmap @egress-pods
add rule %[1]s egress-node ct state established,related accept
add rule %[1]s egress-node %[2]s saddr vmap @egress-pods
add rule %[1]s ingress ct state established,related accept
add rule %[1]s ingress %[2]s saddr . %[2]s daddr @itself accept
add rule %[1]s ingress %[2]s daddr vmap @ingress-pods
`

// begin makes what each table has.
func (s *script) begin(f Family) {
	fmt.Fprintf(s, base, s.table)
	nobody := "0.0.0.0" // the search for a route lets it through to everybody on the link
	switch f {
	case IPv4Only: // links give themselves addresses of IPv6 all the same
		s.add("add rule", "sources meta nfproto ipv6 drop")
	case IPv6:
		nobody = "::"
		// The addresses that links give themselves are to find neighbours, which no policy may forbid. No policy knows
		// them, so they are for nothing else.
		const find = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept"
		s.add("add rule", "sources ip6 saddr fe80::/10", find)
		s.add("add rule", "sources ip6 saddr fe80::/10 drop")
		s.add("add rule", "egress-node", find)
	}
	s.add("add rule", "sources", f.ip(), "saddr", nobody, "drop")
	fmt.Fprintf(s, known, s.table, f.ip())
}

// Script is for nft -f: afterwards the kernel has these rules and no others of ours, in one step,
// whatever it had before.
func (r Rules) Script() string {
	// Adding first: deleting what is not there is an error.
	return fmt.Sprintf("add table %[1]s\ndelete table %[1]s\n", r.family.Table()) + r.Change(Rules{})
}

// Change is for nft -f in a kernel that has the rules before: afterwards it has r, in one step.
// It is empty where nothing changes.
func (r Rules) Change(before Rules) string {
	s := script{table: r.family.Table()}
	switch {
	case len(r.sets) == 0 && len(before.sets) == 0:
		return ""
	case len(r.sets) == 0:
		s.add("delete table")
		return s.String()
	case len(before.sets) == 0:
		s.add("add table")
	}
	// What is referred to comes before what refers to it, and goes after.
	changed, gone := altered(r.chains, before.chains, sameLines), missing(before.chains, r.chains)
	s.declare(r, before, changed)
	if len(before.sets) == 0 {
		s.begin(r.family)
	}
	s.fill(r, before, changed, gone)
	s.remove(r, before, gone)
	return s.String()
}

// Elements is Change without nft, where only tells that r has the chains and sets of before, and other elements at most.
// So it is for a pod that comes or goes, unless it is the only one of this machine with its policies.
func (r Rules) Elements(before Rules) (changes []nftset.Change, only bool) {
	if !maps.EqualFunc(r.chains, before.chains, sameLines) || !maps.EqualFunc(r.sets, before.sets, func(_, _ set) bool { return true }) {
		return nil, false
	}
	return r.elements(before), true
}

func (r Rules) elements(before Rules) (changes []nftset.Change) {
	for _, name := range altered(r.sets, before.sets, sameElements) {
		gone, come := differ(before.sets[name].elements, r.sets[name].elements)
		changes = append(changes, nftset.Change{Set: name, Gone: gone, Come: come})
	}
	return changes
}

// script is commands of nft, a line each.
type script struct {
	strings.Builder
	table string
}

// add writes a command for something in our table, or for the table itself.
func (s *script) add(command string, words ...string) {
	s.WriteString(strings.Join(append([]string{command, s.table}, words...), " ") + "\n")
}

// declare makes the sets and chains that are new, without anything in them.
func (s *script) declare(r, before Rules, changed []string) {
	for _, name := range missing(r.sets, before.sets) {
		one := r.sets[name]
		object, kind, _ := strings.Cut(one.kind, " ")
		if one.comment != "" {
			kind += fmt.Sprintf("; comment %.120q", one.comment) // nft takes 127 letters
		}
		s.add("add "+object, name, "{ type "+kind+"; }")
	}
	for _, name := range changed {
		if _, known := before.chains[name]; !known {
			s.add("add chain", name)
		}
	}
}

// fill gives chains and sets what they are to have. Chains that go are emptied, so that they refer to nothing.
func (s *script) fill(r, before Rules, changed, gone []string) {
	for _, name := range gone {
		s.add("flush chain", name)
	}
	for _, name := range changed {
		if _, known := before.chains[name]; known {
			s.add("flush chain", name)
		}
		for _, l := range r.chains[name] {
			s.add("add rule", name, l.text(r.family.ip()))
		}
	}
	for _, c := range r.elements(before) {
		// First: a map's element may go to lead elsewhere.
		if len(c.Gone) > 0 {
			s.add("delete element", c.Set, "{ "+strings.Join(c.Gone, ", ")+" }")
		}
		if len(c.Come) > 0 {
			s.add("add element", c.Set, "{ "+strings.Join(c.Come, ", ")+" }")
		}
	}
}

// remove takes away what nothing refers to any more.
func (s *script) remove(r, before Rules, gone []string) {
	for _, name := range gone {
		s.add("delete chain", name)
	}
	for _, name := range missing(before.sets, r.sets) {
		object, _, _ := strings.Cut(before.sets[name].kind, " ")
		s.add("delete "+object, name)
	}
}

// missing are the names, in order, that are in one but not in other.
func missing[V any](one, other map[string]V) []string {
	return altered(one, other, func(V, V) bool { return true })
}

// altered are the names, in order, that are in one and that other lacks, or has for something else.
func altered[V any](one, other map[string]V, same func(a, b V) bool) (names []string) {
	for name, is := range one {
		if was, ok := other[name]; !ok || !same(is, was) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// differ finds what is in one only of two lists, which are in order.
func differ(before, after []string) (gone, come []string) {
	for len(before) > 0 && len(after) > 0 {
		switch order := strings.Compare(before[0], after[0]); {
		case order < 0:
			gone, before = append(gone, before[0]), before[1:]
		case order > 0:
			come, after = append(come, after[0]), after[1:]
		default:
			before, after = before[1:], after[1:]
		}
	}
	return append(gone, before...), append(come, after...)
}

// identical tells whether two slices are one and the same, as most are from one Compile to the next: nobody changes any.
func identical[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

func sameLines(a, b []line) bool { return identical(a, b) || slices.EqualFunc(a, b, line.equal) }

func sameElements(a, b set) bool {
	return identical(a.elements, b.elements) || slices.Equal(a.elements, b.elements)
}

func (l line) equal(other line) bool {
	return l.verdict == other.verdict && l.traffic == other.traffic && l.side == other.side && l.pods == other.pods &&
		l.block == other.block && slices.Equal(l.except, other.except)
}

// text is the rule in nft's words, which call the packet's header ip.
func (l line) text(ip string) string {
	var words []string
	if l.pods != "" {
		words = append(words, ip, l.side, "@"+l.pods)
	}
	if l.block.IsValid() {
		words = append(words, ip, l.side, l.block.String())
	}
	if len(l.except) > 0 { // in one set: the kernel takes 128 expressions a rule
		var parts []string
		for _, part := range l.except {
			parts = append(parts, part.String())
		}
		words = append(words, ip, l.side, "!= {", strings.Join(parts, ", "), "}")
	}
	switch {
	case l.named != "":
		words = append(words, ip+" daddr .", l.protocol, "dport", "@"+l.named)
	case l.first != l.last:
		words = append(words, l.protocol, "dport", strconv.Itoa(l.first)+"-"+strconv.Itoa(l.last))
	case l.first != 0:
		words = append(words, l.protocol, "dport", strconv.Itoa(l.first))
	case l.protocol != "":
		words = append(words, "meta l4proto", l.protocol)
	}
	return strings.Join(append(words, l.verdict), " ")
}
