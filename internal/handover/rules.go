package handover

import (
	"context"
	"fmt"
	"net"
	"net/netip"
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
	ip, kind := p.family()
	elements := ""
	if len(own) > 0 {
		list := make([]string, len(own))
		for i, client := range own {
			list[i] = fmt.Sprintf("%s . %d", client.Addr(), client.Port())
		}
		elements = "\n\t\telements = { " + strings.Join(list, ", ") + " }"
	}
	return fmt.Sprintf(`table netdev %[1]s {
	set own {
		type %[2]s . inet_service
		size 65535
		flags dynamic,timeout
		timeout %[3]ds%[4]s
	}
	chain in {
		type filter hook ingress device "%[5]s" priority 0; policy accept;
		%[6]s tcp flags & (syn | ack) == syn update @own { %[7]s saddr . tcp sport } accept
		%[6]s %[7]s saddr . tcp sport @own update @own { %[7]s saddr . tcp sport } accept
		%[6]s ether saddr != %[8]s fwd %[7]s to %[9]s device "%[5]s"
	}
}
`, table, kind, int(known.Seconds()), elements, p.Link, p.ours(), ip, mac, from)
}

// family is what nft calls the address's protocol, and the type of its addresses.
func (p Place) family() (ip, kind string) {
	if p.Front.Addr().Is6() {
		return "ip6", "ipv6_addr"
	}
	return "ip", "ipv4_addr"
}

// ours matches the packets that clients send.
func (p Place) ours() string {
	ip, _ := p.family()
	return fmt.Sprintf("%s daddr %s tcp dport %d", ip, p.Front.Addr(), p.Front.Port())
}

// formerRules are the former holder's, in place of all that it had: it does not say
// that the address is here, neither when asked nor as the sender of its own questions.
// The kernel itself keeps silent about IPv6 addresses that no link has.
func formerRules(p Place) string {
	if p.Front.Addr().Is6() {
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
`, table, p.Front.Addr(), p.Own)
}

// bar drops the first packet of connections that do not come by the link. Those that
// do are let in: they come only if the address is here again, and must not wait for nft.
func bar(p Place) string {
	return fmt.Sprintf(`table inet %s {
	chain in {
		type filter hook input priority 0; policy accept;
		iifname != "%s" %s tcp flags & (syn | ack) == syn drop
	}
}
`, table, p.Link, p.ours())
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
