package netpolicy

import (
	"net/netip"
	"slices"

	"kuorum/internal/nftable"
)

// Balancer is where a machine leads connections with the Service kubernetes, in place of that Service's endpoints.
// Policies name those: a connection that was led there passes if one with any of them would (ADR 0054). The zero value is none.
type Balancer struct {
	Address netip.AddrPort
	Servers []netip.AddrPort
}

// Equal tells whether both have the same servers, in the same order, at the same address.
func (b Balancer) Equal(other Balancer) bool {
	return b.Address == other.Address && slices.Equal(b.Servers, other.Servers)
}

// lines come first in a policy's chain of egress. There are none where it says the same of the balancer as of its servers.
func (b Balancer) lines(p *plan, chain string) []line {
	reaches := func(to netip.AddrPort) bool { return p.reaches(chain, to) }
	address, port, allowed := b.Address.Addr(), b.Address.Port(), slices.ContainsFunc(b.Servers, reaches)
	if !p.family.has(address) || allowed == reaches(b.Address) {
		return nil
	}
	led := line{
		party{block: nftable.Range{First: address, Last: address}},
		traffic{protocol: nftable.TCP, first: port, last: port, translated: true},
		abstain,
	}
	if allowed {
		led.verdict = accept
	}
	return []line{led}
}

// reaches tells whether a chain of egress accepts TCP to what is no pod.
func (p *plan) reaches(chain string, to netip.AddrPort) bool {
	return slices.ContainsFunc(p.chains[chain], func(l line) bool {
		return l.includes(to.Addr()) && l.opens(to.Port()) && (l.verdict == accept || p.reaches(string(l.verdict), to))
	})
}

func (p party) includes(machine netip.Addr) bool {
	return p.pods == "" && (p.block == nftable.Range{} || !machine.Less(p.block.First) && !p.block.Last.Less(machine))
}

func (t traffic) opens(tcp uint16) bool {
	return t == traffic{} || t.protocol == nftable.TCP && t.named == "" && (t.first == 0 || t.first <= tcp && tcp <= t.last)
}
