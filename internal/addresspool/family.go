package addresspool

import (
	"net/netip"
	"slices"
	"strings"

	"kuorum/internal/host"
)

// families are p as one Place for each family that it has addresses of, IPv4 first.
func (p Place) families() []Place {
	four, six := p, p
	four.Addresses = slices.DeleteFunc(slices.Clone(p.Addresses), netip.Addr.Is6)
	six.Addresses = slices.DeleteFunc(slices.Clone(p.Addresses), netip.Addr.Is4)
	six.Nodes, six.Pods = p.Nodes6, p.Pods6
	if len(six.Addresses) == 0 {
		return []Place{four}
	}
	return []Place{four, six}
}

// ownNow is this node's address for one of families; zero while it has none. One of IPv6 comes and goes as the site likes (ADR 0040).
func (p Place) ownNow() netip.Addr {
	if !p.Nodes.Addr().Is6() {
		return p.Own
	}
	own, _ := host.AddressIn(p.Nodes, p.Own.String())
	return own
}

// spell puts the words of an address's family in the place of those with a $ in rules for nft.
func spell(like netip.Addr, rules string) string {
	if !like.Is6() {
		return strings.NewReplacer(
			"$ip", "ip", "$icmp", "icmp", "$ttl", "ip ttl", "$none", "0.0.0.0",
			"$toolong", "icmp type destination-unreachable icmp code frag-needed",
			"$flow", "ip saddr . tcp sport . ip daddr . tcp dport",
			"$type", "type ipv4_addr . inet_service . ipv4_addr . inet_service : ipv4_addr",
		).Replace(rules)
	}
	// nft 1.0.6 aborts at a rule that writes a key of more than 16 bytes into a map, and cannot list one of hashes. So this is the
	// second half of the client's network, the last 32 bits of its address and of the Service's, and both ports.
	const flow = "@nh,96,32 . @nh,160,32 . @nh,288,32 . @th,0,32"
	return strings.NewReplacer(
		"$ip", "ip6", "$icmp", "ipv6-icmp", "$ttl", "ip6 hoplimit", "$none", "::",
		"$toolong", "icmpv6 type packet-too-big", "$flow", flow, "$type", "typeof "+flow+" : ip6 daddr",
	).Replace(rules)
}
