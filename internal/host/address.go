package host

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// AddAddress puts address, which moves between machines, on a link; there
// already is no error. It belongs to no network there (/32, /128), is used at once
// (no duplicate address detection: the former holder may be answering still),
// and is not chosen for connections that begin here where the kernel knows how
// to avoid it (IPv6).
func AddAddress(link string, address netip.Addr) error {
	to, err := netlink.LinkByName(link)
	if err != nil {
		return fmt.Errorf("cannot find link %s: %w", link, err)
	}
	entry := &netlink.Addr{IPNet: netOf(single(address))}
	if address.Is6() {
		// Valid for ever, preferred never: RFC 6724 section 5, rule 3.
		entry.Flags, entry.ValidLft = unix.IFA_F_NODAD, math.MaxUint32
	}
	if err := netlink.AddrAdd(to, entry); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("cannot put %s on %s: %w", address, link, err)
	}
	return nil
}

// NoCarrier tells whether a link is known to carry nothing. [net.FlagRunning] alone says so up to a second
// late, which is longer than a backup waits before it takes an address.
func NoCarrier(link string) bool {
	const carries = unix.IFF_LOWER_UP | unix.IFF_RUNNING
	on, err := netlink.LinkByName(link)
	return err == nil && on.Attrs().RawFlags&carries != carries
}

// UnlessOff is err, unless that says of an address of IPv6 that the link, or the kernel, has that family switched off.
func UnlessOff(address netip.Addr, err error) error {
	if address.Is6() && (errors.Is(err, unix.EACCES) || errors.Is(err, unix.EOPNOTSUPP)) {
		return nil
	}
	return err
}

// DropAddresses is RemoveAddress for whichever links have them. Those with a network are the machine's own: they stay, which is no error.
func DropAddresses(addresses []netip.Addr) error {
	list, err := listAddresses()
	for _, entry := range list {
		if p, _ := netip.ParsePrefix(entry.IPNet.String()); p.IsSingleIP() && slices.Contains(addresses, p.Addr()) {
			link := &netlink.Device{Index: entry.LinkIndex}
			err = errors.Join(err, netlink.AddrDel(link, &netlink.Addr{IPNet: entry.IPNet}))
		}
	}
	if err != nil {
		return fmt.Errorf("cannot remove virtual addresses from this machine: %w", err)
	}
	return nil
}

// RemoveAddress takes off a link what AddAddress has put there, now or in an
// earlier run; not there, with the link or without, is no error. The address as
// the machine's own, with a network, is refused and left.
func RemoveAddress(link string, address netip.Addr) error {
	from, err := netlink.LinkByName(link)
	if missing := new(netlink.LinkNotFoundError); errors.As(err, missing) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot find link %s: %w", link, err)
	}
	family := netlink.FAMILY_V4
	if address.Is6() {
		family = netlink.FAMILY_V6
	}
	list, err := netlink.AddrList(from, family)
	here := errors.Is(err, netlink.ErrDumpInterrupted) // as pods come and go; the address may be missing in the list then
	if err != nil && !here {
		return fmt.Errorf("cannot list the addresses of %s: %w", link, err)
	}
	for _, entry := range list {
		if !entry.IP.Equal(address.AsSlice()) {
			continue
		}
		if ones, size := entry.Mask.Size(); ones != size {
			return fmt.Errorf("cannot remove %s from %s: it is there as the machine's own %s; choose another, or remove it yourself", address, link, entry.IPNet)
		}
		here = true
	}
	if !here {
		return nil
	}
	err = netlink.AddrDel(from, &netlink.Addr{IPNet: netOf(single(address))})
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("cannot remove %s from %s: %w", address, link, err)
	}
	return nil
}

// AddLocalRoute has this machine take packets for address, and answer from it, without
// having it on a link; there already is no error. Connections that begin here come from
// source, the machine's own, and so outlast the route: from an address that has gone
// they could send nothing, and would hear of no end. With IPv6 the kernel sees to that, and source is not used.
func AddLocalRoute(address, source netip.Addr) error {
	route := localRoute(address)
	if address.Is4() {
		route.Src = source.AsSlice()
	}
	// Behind the kernel's own route, which is there while a link has the address.
	if err := netlink.RouteAppend(route); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("cannot add a local route for %s: %w", address, err)
	}
	return nil
}

// RemoveLocalRoute removes what AddLocalRoute has added, now or in an earlier run; not
// there is no error. A link that has the address keeps it.
func RemoveLocalRoute(address netip.Addr) error {
	if err := netlink.RouteDel(localRoute(address)); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("cannot remove the local route for %s: %w", address, err)
	}
	return nil
}

// ErrNoLink is for a link that has gone.
var ErrNoLink = errors.New("there is no such link")

// RouteByLink brings a link with one machine at its other end up, with the address own, and routes that machine's address there. It tells
// whether it has made the route: that this is there is no error. It fails with ErrNoLink.
func RouteByLink(name string, own, to netip.Addr) (made bool, err error) {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = configure(name, single(own))
	}
	if err == nil {
		err = netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_HOST, Dst: netOf(single(to))})
	}
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone || errors.Is(err, unix.ENODEV) {
		return false, ErrNoLink
	}
	if errors.Is(err, unix.EEXIST) {
		return false, nil
	}
	return err == nil, err
}

func localRoute(address netip.Addr) *netlink.Route {
	const loopback = 1 // its index, in every network namespace
	return &netlink.Route{
		LinkIndex: loopback, Dst: netOf(single(address)), Table: unix.RT_TABLE_LOCAL,
		Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST, Protocol: unix.RTPROT_STATIC,
	}
}

func single(address netip.Addr) netip.Prefix { return netip.PrefixFrom(address, address.BitLen()) }

// AnnounceAddresses tells the neighbours on a link once that addresses are here, so
// that they and the switches between forget where those were: for IPv4 a gratuitous
// ARP request and a reply, as some listen to one of them only (RFC 5227 section
// 3), for IPv6 an unsolicited neighbour advertisement (RFC 4861 section 7.2.6).
// Links without hardware addresses of Ethernet need none.
func AnnounceAddresses(link string, addresses []netip.Addr) (err error) {
	// One for all: the kernel takes 10 ms to close such a socket.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("cannot announce %s on %s: %w", addresses, link, err)
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	on, err := bindToLink(fd, link)
	if err != nil {
		return fmt.Errorf("cannot find link %s: %w", link, err)
	}
	if on.Halen != 6 || on.Hatype == unix.ARPHRD_LOOPBACK {
		return nil
	}
	for _, address := range addresses {
		if failed := announce(fd, on, address); failed != nil {
			err = errors.Join(err, fmt.Errorf("cannot announce %s on %s: %w", address, link, failed))
		}
	}
	return err
}

// bindToLink binds a packet socket, and returns the link's index and hardware address. Netlink would tell them only when
// the kernel is done with the links of pods, seconds later: addresses may be elsewhere by then.
func bindToLink(fd int, link string) (*unix.SockaddrLinklayer, error) {
	index, err := unix.NewIfreq(link)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, index); err != nil {
		return nil, err
	}
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: int(index.Uint32())}); err != nil {
		return nil, err
	}
	bound, err := unix.Getsockname(fd)
	if on, ok := bound.(*unix.SockaddrLinklayer); ok {
		return on, nil
	}
	return nil, cmp.Or(err, error(unix.EAFNOSUPPORT))
}

func announce(fd int, link *unix.SockaddrLinklayer, address netip.Addr) error {
	own := net.HardwareAddr(link.Addr[:link.Halen])
	kind := uint16(unix.ETH_P_IPV6)
	frames := [][]byte{neighbourFrame(own, address)}
	if address.Is4() {
		kind = unix.ETH_P_ARP
		frames = [][]byte{arpFrame(1, own, address), arpFrame(2, own, address)}
	}
	at := &unix.SockaddrLinklayer{Protocol: kind<<8 | kind>>8, Ifindex: link.Ifindex}
	var errs []error
	for _, frame := range frames {
		errs = append(errs, unix.Sendto(fd, frame, 0, at))
	}
	return errors.Join(errs...)
}

// Neighbour is the hardware address by which a link reaches a neighbour that this
// machine has talked with lately; an error says that the kernel does not know it.
func Neighbour(link string, address netip.Addr) (net.HardwareAddr, error) {
	to, err := netlink.LinkByName(link)
	if err != nil {
		return nil, fmt.Errorf("cannot find link %s: %w", link, err)
	}
	list, err := netlink.NeighList(to.Attrs().Index, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("cannot list the neighbours on %s: %w", link, err)
	}
	for _, n := range list {
		if n.IP.Equal(address.AsSlice()) && len(n.HardwareAddr) == 6 {
			return n.HardwareAddr, nil
		}
	}
	return nil, fmt.Errorf("%s is no known neighbour on %s", address, link)
}

// arpFrame is a gratuitous ARP message (RFC 826), of operation 1 a request and of 2
// a reply.
func arpFrame(operation byte, mac net.HardwareAddr, address netip.Addr) []byte {
	all := []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	return slices.Concat(all, mac, []byte{0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, operation},
		mac, address.AsSlice(), all, address.AsSlice())
}

// neighbourFrame is a neighbour advertisement to all nodes that overrides what
// they know.
func neighbourFrame(mac net.HardwareAddr, address netip.Addr) []byte {
	const override = 0x20
	message := slices.Concat([]byte{136, 0, 0, 0, override, 0, 0, 0}, address.AsSlice(), []byte{2, 1}, mac)
	nodes := netip.MustParseAddr("ff02::1").AsSlice()
	ends := slices.Concat(address.AsSlice(), nodes)
	length := []byte{0, byte(len(message))}
	binary.BigEndian.PutUint16(message[2:], internetSum(ends, length, []byte{0, unix.IPPROTO_ICMPV6}, message))
	return slices.Concat([]byte{0x33, 0x33, 0, 0, 0, 1}, mac, []byte{0x86, 0xdd, 0x60, 0, 0, 0},
		length, []byte{unix.IPPROTO_ICMPV6, 255}, ends, message)
}

// Tickler sends bare TCP segments in the name of connections whose socket was on
// another machine. It may be used by one goroutine at a time; Close it.
type Tickler struct {
	sockets map[int]int // by family; each is opened when it is needed, which takes the rights of root
}

// NewTickler has opened nothing yet.
func NewTickler() *Tickler { return &Tickler{sockets: map[int]int{}} }

func (t *Tickler) socket(family int) (int, error) {
	if fd, open := t.sockets[family]; open {
		return fd, nil
	}
	// Packets wait for the neighbour's hardware address in this room.
	const room = 16 << 20
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW)
	if err != nil {
		return 0, fmt.Errorf("cannot open a raw socket: %w", err)
	}
	t.sockets[family] = fd
	return fd, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room)
}

// Tickle makes the machine of to show where its connection with from has got to:
// an acknowledgement of nothing, which is out of every window but by chance, must
// be answered with one that has the right numbers (RFC 9293 section 3.10.7.4).
// Where from has no such connection, its machine answers that with a reset, which
// to accepts. A connection that is in order is not harmed. Both are of one family. It
// does not block: an error may be that there is no room at the moment.
func (t *Tickler) Tickle(from, to netip.AddrPort) error {
	family, at := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: to.Addr().As16()})
	if a := to.Addr().Unmap(); a.Is4() {
		family, at = unix.AF_INET, &unix.SockaddrInet4{Addr: a.As4()}
	}
	packet, wrong := tickle(from, to)
	fd, err := t.socket(family)
	if err = cmp.Or(wrong, err); err == nil {
		err = unix.Sendto(fd, packet, 0, at)
	}
	if err != nil {
		return fmt.Errorf("cannot tickle %s: %w", to, err)
	}
	return nil
}

// Close is called once.
func (t *Tickler) Close() (err error) {
	for _, fd := range t.sockets {
		err = errors.Join(err, unix.Close(fd))
	}
	return err
}

// tickle is the segment with its header of IPv6 (RFC 8200), or of IPv4 (RFC 791), of which the kernel
// fills in identification, length and checksum.
func tickle(from, to netip.AddrPort) ([]byte, error) {
	const headerWords, acknowledge, window, hops = 5, 0x10, 1024, 64
	from, to = netip.AddrPortFrom(from.Addr().Unmap(), from.Port()), netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	if !from.IsValid() || from.Addr().BitLen() != to.Addr().BitLen() {
		return nil, fmt.Errorf("%s and %s are not of one family", from, to)
	}
	segment := make([]byte, 4*headerWords) // sequence and acknowledgement are 0
	binary.BigEndian.PutUint16(segment, from.Port())
	binary.BigEndian.PutUint16(segment[2:], to.Port())
	segment[12], segment[13] = headerWords<<4, acknowledge
	binary.BigEndian.PutUint16(segment[14:], window)
	ends := slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice())
	pseudo := slices.Concat(ends, []byte{0, unix.IPPROTO_TCP, 0, byte(len(segment))})
	binary.BigEndian.PutUint16(segment[16:], internetSum(pseudo, segment))
	header := []byte{4<<4 | headerWords, 0, 0, 0, 0, 0, 0x40, 0, hops, unix.IPPROTO_TCP, 0, 0} // not to be cut in pieces
	if to.Addr().Is6() {
		header = []byte{6 << 4, 0, 0, 0, 0, byte(len(segment)), unix.IPPROTO_TCP, hops}
	}
	return slices.Concat(header, ends, segment), nil
}

// internetSum is the checksum of RFC 1071, of parts with an even length each.
func internetSum(parts ...[]byte) uint16 {
	var sum uint32
	for _, part := range parts {
		for pair := range slices.Chunk(part, 2) {
			sum += uint32(binary.BigEndian.Uint16(pair))
		}
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum) //nolint:gosec // folded above
}

// ForgetConnections has the kernel forget all connections that it tracks of which one of the addresses is an end, whatever
// the other takes it for. It reads the whole table of their families for that: 14 ms, and 7 µs for each entry.
func ForgetConnections(addresses ...netip.Addr) error {
	families := map[netlink.InetFamily]anyEnd{}
	for _, a := range addresses {
		family := netlink.InetFamily(unix.AF_INET)
		if a.Is6() {
			family = unix.AF_INET6
		}
		families[family] = append(families[family], a)
	}
	for family, ends := range families {
		if _, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, family, ends); err != nil {
			return fmt.Errorf("cannot remove the connections of %v from conntrack, which takes the module nf_conntrack_netlink: %w", ends, err)
		}
	}
	return nil
}

// anyEnd is a filter for the connections of some addresses.
type anyEnd []netip.Addr

// MatchConntrackFlow looks at who really speaks in each direction.
func (e anyEnd) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	return slices.ContainsFunc([]net.IP{flow.Forward.SrcIP, flow.Reverse.SrcIP}, func(ip net.IP) bool {
		a, _ := netip.AddrFromSlice(ip)
		return slices.Contains(e, a.Unmap())
	})
}
