package handover

import (
	"errors"
	"net/netip"
	"slices"

	"kuorum/internal/host"
)

// Place is where the address is on this machine.
type Place struct {
	Link string     // to the neighbours
	Own  netip.Addr // the machine's own address there, of IPv4
	// Fronts are the address that moves, with the port of its connections: at most one of each family.
	Fronts []netip.AddrPort
}

// each does something with the address of each family. One that is switched off here must not cost the other its connections.
func (p Place) each(do func(netip.Addr) error) (err error) {
	for _, front := range p.Fronts {
		err = errors.Join(err, host.UnlessOff(front.Addr(), do(front.Addr())))
	}
	return err
}

// Former is the neighbour from which the address is to come.
type Former struct {
	Address netip.Addr
	// NoIPv6 tells that it would drop packets of that family. They are not passed on, so the heir resets those clients.
	NoIPv6 bool
}

// servedBy is p with only the fronts at which f can go on serving.
func (p Place) servedBy(f Former) Place {
	p.Fronts = slices.DeleteFunc(slices.Clone(p.Fronts), func(front netip.AddrPort) bool { return f.NoIPv6 && front.Addr().Is6() })
	return p
}
