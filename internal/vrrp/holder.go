package vrrp

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"kuorum/internal/host"
)

// errMoved says that the machine's own address is on another link now, or that its link has
// another name: a router stays where it began.
var errMoved = errors.New("it is on another link")

// shared is a Holder for several goroutines: what one has given up another, which was late, neither takes nor announces.
type shared struct {
	Holder
	turn chan struct{} // has room for the one that takes or gives up
	held atomic.Bool   // the addresses are wanted here
}

func newShared(h Holder) *shared { return &shared{Holder: h, turn: make(chan struct{}, 1)} }

// Take implements Holder. It waits for whoever has its turn.
func (s *shared) Take() error {
	defer s.begin()()
	s.held.Store(true)
	return s.Holder.Take()
}

// GiveUp implements Holder, and waits as Take does. Those who wait before it do nothing any more: the next holder
// may have told the neighbours by then.
func (s *shared) GiveUp() error {
	s.held.Store(false)
	defer s.begin()()
	return s.Holder.GiveUp()
}

// again takes or announces the addresses, unless they have been given up. It waits as Take does.
func (s *shared) again(do func(Holder) error) error {
	defer s.begin()()
	if !s.held.Load() {
		return nil
	}
	return do(s.Holder)
}

func (s *shared) begin() (end func()) {
	s.turn <- struct{}{}
	return func() { <-s.turn }
}

// machine holds addresses on a link of this machine.
type machine struct {
	link      string
	source    netip.Addr
	addresses []netip.Addr
	excluded  []netip.Addr
}

// NewHolder is the Holder of this machine: netlink, and raw packets to the
// neighbours. It needs the rights of root.
func NewHolder(cfg Config) Holder {
	return machine{cfg.Interface, cfg.Source, slices.Clone(cfg.Addresses), slices.Clone(cfg.Excluded)}
}

// Take implements Holder, and may fail with errMoved. A machine that has lost its own
// address, or whose link is down or has no carrier, hears nobody, and is heard by nobody: it must not take
// others.
func (m machine) Take() error {
	link, lost := host.LinkOf(m.source)
	if lost == nil && link != m.link {
		return fmt.Errorf("cannot hold addresses on %s: this machine's own, %s, is not there: %w, %s", m.link, m.source, errMoved, link)
	}
	on, err := net.InterfaceByName(m.link)
	if err != nil {
		return fmt.Errorf("cannot hold addresses on %s: cannot find the link: %w", m.link, err)
	}
	if on.Flags&net.FlagUp == 0 {
		return fmt.Errorf("cannot hold addresses on %s: the link is down; set it up: ip link set %s up", m.link, m.link)
	}
	if host.NoCarrier(m.link) && !m.has(on) { // who has them keeps them, and its clients, when the cable is out for a moment
		return fmt.Errorf("cannot hold addresses on %s: its cable is out, or what it leads to is off", m.link)
	}
	if lost != nil {
		return lost
	}
	return errors.Join(m.each(m.addresses, host.AddAddress), m.each(m.excluded, addUnlessOff))
}

// addUnlessOff does nothing where the link, or the kernel, has IPv6 switched off.
func addUnlessOff(link string, a netip.Addr) error {
	return host.UnlessOff(a, host.AddAddress(link, a))
}

// has tells whether the addresses are here.
func (m machine) has(link *net.Interface) bool {
	there, err := link.Addrs()
	return err == nil && !slices.ContainsFunc(m.addresses, func(a netip.Addr) bool {
		return !slices.ContainsFunc(there, func(n net.Addr) bool { return strings.HasPrefix(n.String(), a.String()+"/") })
	})
}

// GiveUp implements Holder.
func (m machine) GiveUp() error { return m.each(m.all(), host.RemoveAddress) }

// Announce implements Holder.
func (m machine) Announce() error { return host.AnnounceAddresses(m.link, m.all()) }

func (m machine) all() []netip.Addr { return slices.Concat(m.addresses, m.excluded) }

func (m machine) each(addresses []netip.Addr, do func(string, netip.Addr) error) error {
	var errs []error
	for _, a := range addresses {
		errs = append(errs, do(m.link, a))
	}
	return errors.Join(errs...)
}
