package handover

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"kuorum/internal/host"
)

// table is the name of our own nftables tables, of the families netdev, arp and inet.
const table = "kuorum-vip"

// known is how long a connection without a packet is remembered as one of the new
// holder's own: longer than connections are passed on.
const known = 2 * Window

// heirRules are the new holder's: packets with the address that belong to none of
// its own connections go on to the former holder, unless they come from there. A
// connection is its own when it saw it begin, or when it is among own, those that it
// has already. Rules of the netdev family see packets before the kernel asks whose
// the address is.
func heirRules(p Place, from netip.Addr, mac net.HardwareAddr, own []netip.AddrPort) string {
	var rules strings.Builder
	for _, front := range p.Fronts {
		ip, kind := family(front)
		fmt.Fprintf(&rules, `table netdev %[1]s {
	set own-%[7]s {
		type %[2]s . inet_service
		size 65535
		flags dynamic,timeout
		timeout %[3]ds%[4]s
	}
	chain in-%[7]s {
		type filter hook ingress device "%[5]s" priority 0; policy accept;
		%[6]s tcp flags & (syn | ack) == syn update @own-%[7]s { %[7]s saddr . tcp sport } accept
		%[6]s %[7]s saddr . tcp sport @own-%[7]s update @own-%[7]s { %[7]s saddr . tcp sport } accept
		%[6]s ether saddr != %[8]s %[9]s "%[5]s"
	}
}
`, table, kind, int(known.Seconds()), elements(front, own), p.Link, ours(front), ip, mac, passOn(front, from, mac))
	}
	return rules.String()
}

// passOn sends a packet to a neighbour, by the link that is named next. Nobody knows the neighbour's address of IPv6, so
// that family goes to its hardware address. The kernel counts no hop then, and nft cannot subtract: a map does it, or three
// machines that are each other's heirs would pass a packet around for ever.
func passOn(front netip.AddrPort, to netip.Addr, mac net.HardwareAddr) string {
	if front.Addr().Is4() {
		return fmt.Sprintf("fwd ip to %s device", to)
	}
	return fmt.Sprintf("ip6 hoplimit set ip6 hoplimit map { 2 : 1, 3 : 2, 4 : 3, 5 : 4, 6 : 5, 7 : 6, 8 : 7, 9-255 : 8 } "+
		"ether saddr set ether daddr ether daddr set %s fwd to", mac)
}

// elements are the clients of front's family, as the line of a set; an empty list is no list to nft.
func elements(front netip.AddrPort, clients []netip.AddrPort) string {
	var list []string
	for _, client := range clients {
		if client.Addr().Is4() == front.Addr().Is4() {
			list = append(list, fmt.Sprintf("%s . %d", client.Addr(), client.Port()))
		}
	}
	if list == nil {
		return ""
	}
	return "\n\t\telements = { " + strings.Join(list, ", ") + " }"
}

// family is what nft calls the address's protocol, and the type of its addresses.
func family(front netip.AddrPort) (ip, kind string) {
	if front.Addr().Is6() {
		return "ip6", "ipv6_addr"
	}
	return "ip", "ipv4_addr"
}

// ours matches the packets that clients send.
func ours(front netip.AddrPort) string {
	ip, _ := family(front)
	return fmt.Sprintf("%s daddr %s tcp dport %d", ip, front.Addr(), front.Port())
}

// formerRules are the former holder's, in place of all that it had: it does not say
// that the address is here, neither when asked nor as the sender of its own questions.
// The kernel itself keeps silent about IPv6 addresses that no link has.
func formerRules(p Place) string {
	four := slices.IndexFunc(p.Fronts, func(front netip.AddrPort) bool { return front.Addr().Is4() })
	if four < 0 {
		return withoutFormer()
	}
	return withoutFormer() + fmt.Sprintf(`table arp %[1]s {
	chain in {
		type filter hook input priority 0; policy accept;
		arp daddr ip %[2]s drop
	}
	chain out {
		type filter hook output priority 0; policy accept;
		arp saddr ip %[2]s arp saddr ip set %[3]s
	}
}
`, table, p.Fronts[four].Addr(), p.Own)
}

// bar drops the first packet of connections that do not come by the link. Those that
// do are let in: they come only if the address is here again, and must not wait for nft.
func bar(p Place) string {
	var rules strings.Builder
	for _, front := range p.Fronts {
		fmt.Fprintf(&rules, "\n\t\tiifname != %q %s tcp flags & (syn | ack) == syn drop", p.Link, ours(front))
	}
	return fmt.Sprintf(`table inet %s {
	chain in {
		type filter hook input priority 0; policy accept;%s
	}
}
`, table, &rules)
}

// withoutFormer removes all rules of a former holder.
func withoutFormer() string { return without("arp") + without("inet") }

// without removes a table, there or not: adding first, since deleting what is not
// there is an error.
func without(family string) string {
	return fmt.Sprintf("table %[1]s %[2]s {}\ndelete table %[1]s %[2]s\n", family, table)
}

// load gives rules to the kernel, by the program nft, in one transaction.
func load(ctx context.Context, rules string) error {
	_, err := host.Nft(ctx, rules, "-f", "-")
	return err
}
