package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const bridgeName = "sw0"

// MakeSwitch makes this network namespace the switch of a lab: a bridge that
// holds an address of each family, and an answer ("unreachable") to packets that would leave
// the lab, so that programs inside fail at once instead of waiting.
func MakeSwitch(mtu int, addresses ...netip.Prefix) error {
	if err := LinkUp("lo"); err != nil {
		return err
	}
	// Each machine that is made from here on has a table of its own for TCP's connections. To list them the kernel
	// reads all of a table, and the host's has a quarter of a million entries with 24 GiB. It limits none that is open.
	_ = Sysctl("net/ipv4/tcp_child_ehash_entries", "16384") // before Linux 6.1 they share that
	// Without a hardware address of its own it takes the lowest of its ports', and machines lose their gateway when another comes or goes.
	bridge := &netlink.Bridge{Name: bridgeName, MTU: mtu, HardwareAddr: net.HardwareAddr{0x02, 0x6b, 0, 0, 0, 1}}
	if err := netlink.LinkAdd(bridge); err != nil {
		return fmt.Errorf("cannot make the lab's switch: %w", err)
	}
	for _, address := range addresses {
		setting, all := "net/ipv4/ip_forward", netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if address.Addr().Is6() {
			setting, all = forwardIPv6, netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		if err := errors.Join(configure(bridgeName, address), Sysctl(setting, "1")); err != nil {
			return err
		}
		nowhere := &netlink.Route{Dst: netOf(all), Type: syscall.RTN_UNREACHABLE}
		if err := netlink.RouteAdd(nowhere); err != nil {
			return fmt.Errorf("cannot close the lab's way out: %w", err)
		}
	}
	return nil
}

// Plug puts a cable between the switch in this namespace and the machine
// whose first process is pid: there it is called eth0 and has hardware
// address mac. port names the switch's end; a cable left there is replaced.
func Plug(port string, pid int, mac net.HardwareAddr, mtu int) error {
	if old, err := netlink.LinkByName(port); err == nil {
		if err := remove(old); err != nil {
			return fmt.Errorf("cannot pull the old cable %s: %w", port, err)
		}
	}
	bridge, err := netlink.LinkByName(bridgeName)
	if err != nil {
		return fmt.Errorf("cannot find the lab's switch: %w", err)
	}
	cable := &netlink.Veth{
		Name: port, MTU: mtu, MasterIndex: bridge.Attrs().Index,
		PeerName:         "eth0",
		PeerHardwareAddr: mac,
		PeerMTU:          uint32(mtu),
		PeerNamespace:    netlink.NsPid(pid),
	}
	if err := netlink.LinkAdd(cable); err != nil {
		return fmt.Errorf("cannot plug a cable into %s: %w", port, err)
	}
	return LinkUp(port)
}

// ConfigureMachine gives the machine this namespace belongs to an address on
// eth0, and a default route over the switch for its family.
func ConfigureMachine(address netip.Prefix, gateway netip.Addr) error {
	// A namespace begins with the host's settings. With 2, as some VPNs have it, no pod would find its gateway, which is in no subnet.
	arp := errors.Join(Sysctl("net/ipv4/conf/all/arp_ignore", "0"), Sysctl("net/ipv4/conf/default/arp_ignore", "0"))
	if err := errors.Join(arp, LinkUp("lo"), configure("eth0", address)); err != nil {
		return err
	}
	if err := netlink.RouteReplace(&netlink.Route{Gw: gateway.AsSlice()}); err != nil {
		return fmt.Errorf("cannot set the default route over %s: %w", gateway, err)
	}
	return nil
}

// AnswerAsGateway has links answer pods that ask for their gateway, which is in no subnet. With arp_ignore 2, as some
// VPNs set it, they do not; 1 keeps the rest of that.
func AnswerAsGateway() (err error) {
	settings := os.DirFS("/proc/sys")
	pods, _ := fs.Glob(settings, "net/ipv4/conf/veth*/arp_ignore") // the kernel goes by the greater of a link's value and that of all
	for _, setting := range append(pods, "net/ipv4/conf/all/arp_ignore", "net/ipv4/conf/default/arp_ignore") {
		if now, _ := fs.ReadFile(settings, setting); firstLine(now) == "2" {
			err = errors.Join(err, Sysctl(setting, "1"))
		}
	}
	return err
}

// AddLoopbackAddress puts address on lo, for a service that every machine
// offers at the same place; it is there already is no error.
func AddLoopbackAddress(address netip.Addr) error {
	return configure("lo", netip.PrefixFrom(address, address.BitLen()))
}

func configure(name string, address netip.Prefix) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("cannot find link %s: %w", name, err)
	}
	entry := &netlink.Addr{IPNet: netOf(address)}
	if address.Addr().Is6() {
		entry.Flags = unix.IFA_F_NODAD // it is of use at once
	}
	if err := netlink.AddrReplace(link, entry); err != nil {
		return fmt.Errorf("cannot put %s on %s: %w", address, name, err)
	}
	return LinkUp(name)
}

// LinkUp brings a link of this network namespace up.
func LinkUp(name string) error { return setLink(name, netlink.LinkSetUp) }

// LinkDown has a link carry nothing any more; whoever is at its other end sees no carrier.
func LinkDown(name string) error { return setLink(name, netlink.LinkSetDown) }

func setLink(name string, set func(netlink.Link) error) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("cannot find link %s: %w", name, err)
	}
	if err := set(link); err != nil {
		return fmt.Errorf("cannot switch link %s: %w", name, err)
	}
	return nil
}

func netOf(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// Addresses lists the IPv4 addresses of this network namespace by which others
// may reach it, in their order, whether their links are up or not.
func Addresses() ([]netip.Addr, error) {
	all, err := AllAddresses()
	return slices.DeleteFunc(all, netip.Addr.Is6), err
}

// AllAddresses is Addresses of both families.
func AllAddresses() ([]netip.Addr, error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("cannot list this machine's addresses: %w", err)
	}
	var all []netip.Addr
	for _, entry := range list {
		prefix, err := netip.ParsePrefix(entry.String())
		if err != nil {
			continue
		}
		if a := prefix.Addr().Unmap(); a.IsGlobalUnicast() {
			all = append(all, a)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all), nil
}

// dump lists again when the kernel says that the list changed while it was read, as it does when pods come and go.
func dump[T any](list func() ([]T, error)) ([]T, error) {
	for tries := 1; ; tries++ {
		if all, err := list(); !errors.Is(err, netlink.ErrDumpInterrupted) || tries == 10 {
			return all, err
		}
	}
}

func listAddresses() ([]netlink.Addr, error) {
	return dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
}

func listRoutes() ([]netlink.Route, error) {
	return dump(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
}

// AddressIn finds the address that this machine has in a network of IPv6, the lowest of several. Those that the
// kernel has made up for a while, or that may be another machine's, do not count; nor those of other links than that
// with the address beside, if one has it. The zero Addr is for none.
func AddressIn(network netip.Prefix, beside string) (netip.Addr, error) {
	const passing = unix.IFA_F_TEMPORARY | unix.IFA_F_DEPRECATED | unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED
	list, err := listAddresses()
	if err != nil {
		return netip.Addr{}, fmt.Errorf("cannot list this machine's addresses: %w", err)
	}
	if i := slices.IndexFunc(list, func(entry netlink.Addr) bool { return entry.IP.String() == beside }); i >= 0 {
		link := list[i].LinkIndex
		list = slices.DeleteFunc(list, func(entry netlink.Addr) bool { return entry.LinkIndex != link })
	}
	var found netip.Addr
	for _, entry := range list {
		a, _ := netip.AddrFromSlice(entry.IP)
		if entry.Flags&passing == 0 && network.Contains(a) && (!found.IsValid() || a.Less(found)) {
			found = a
		}
	}
	return found, nil
}

// remove removes a link that may be going: the kernel removes a cable, some time after
// the machine at one end has ended.
func remove(link netlink.Link) error {
	if err := netlink.LinkDel(link); !errors.Is(err, unix.ENODEV) {
		return err
	}
	return nil
}

// RemoveLinks removes the links of this network namespace whose names begin with that.
func RemoveLinks(beginning string) error {
	links, err := dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("cannot list links: %w", err)
	}
	var errs []error
	for _, link := range links {
		if strings.HasPrefix(link.Attrs().Name, beginning) {
			errs = append(errs, remove(link))
		}
	}
	return errors.Join(errs...)
}

// Route is one of the main table that leads somewhere.
type Route struct {
	To      netip.Prefix
	Link    string // empty: several, or it has just gone
	Gateway bool   // it leads by way of another machine
}

// Routes lists those of this network namespace, of both families.
func Routes() ([]Route, error) {
	routes, err := listRoutes()
	if err != nil {
		return nil, fmt.Errorf("cannot list routes: %w", err)
	}
	var all []Route
	for _, r := range routes {
		if r.Type != unix.RTN_UNICAST {
			continue
		}
		route := Route{To: destination(r), Gateway: r.Gw != nil}
		if link, err := netlink.LinkByIndex(r.LinkIndex); err == nil {
			route.Link = link.Attrs().Name
		}
		all = append(all, route)
	}
	return all, nil
}

// Destinations are those of all routes of the main table; unlike Routes it asks the kernel once only.
func Destinations() (all []netip.Prefix, err error) {
	routes, err := listRoutes()
	if err != nil {
		return nil, fmt.Errorf("cannot list routes: %w", err)
	}
	for _, r := range routes {
		all = append(all, destination(r))
	}
	return all, nil
}

// destination is the zero Prefix for a route that names none.
func destination(r netlink.Route) netip.Prefix {
	to, _ := netip.ParsePrefix(r.Dst.String())
	return to
}

// Within tells that part is network, or a part of it.
func Within(part, network netip.Prefix) bool {
	return part.Bits() >= network.Bits() && network.Contains(part.Addr())
}

// RemoveRoutes removes the routes of this network namespace into a network, or a part of it.
func RemoveRoutes(into netip.Prefix) error {
	routes, err := listRoutes()
	if err != nil {
		return fmt.Errorf("cannot list routes: %w", err)
	}
	var errs []error
	for _, r := range routes {
		if !Within(destination(r), into) {
			continue
		}
		if err := netlink.RouteDel(&r); !errors.Is(err, unix.ESRCH) { // it may have gone with its link
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// LinkOf names the link of this network namespace that has address.
func LinkOf(address netip.Addr) (string, error) {
	links, err := net.Interfaces()
	if err != nil {
		return "", fmt.Errorf("cannot list this machine's links: %w", err)
	}
	for _, link := range links {
		entries, err := link.Addrs()
		if err != nil {
			continue // it has just gone
		}
		for _, entry := range entries {
			if prefix, err := netip.ParsePrefix(entry.String()); err == nil && prefix.Addr().Unmap() == address {
				return link.Name, nil
			}
		}
	}
	return "", fmt.Errorf("no link of this machine has the address %s", address)
}

// Anywhere is for net.ListenConfig.Control: it lets a socket listen on an
// address that is not this machine's, or not yet (ip(7), IP_FREEBIND).
func Anywhere(_, _ string, c syscall.RawConn) error {
	var failed error
	err := c.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
	return errors.Join(err, failed)
}

// ProbeLinks tries whether the kernel has what pods of different machines
// need for a backend: links of VXLAN, or of WireGuard, without which TUN will do. It leaves
// nothing behind, and must be called in a network namespace of our own.
func ProbeLinks(backend string) error {
	var link netlink.Link
	name := netlink.LinkAttrs{Name: "probe0"}
	switch backend {
	case "vxlan":
		link = &netlink.Vxlan{LinkAttrs: name, VxlanId: 4095, Port: 8472}
	case "wireguard":
		link = &netlink.GenericLink{LinkAttrs: name, LinkType: backend}
	default:
		return nil
	}
	err := netlink.LinkAdd(link)
	if _, noTUN := os.Stat("/dev/net/tun"); backend == "wireguard" && errors.Is(err, unix.EOPNOTSUPP) && noTUN == nil {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot make a link of the type %s: this kernel may lack it (load the module %[1]s, or set network.backend to host-gw): %w", backend, err)
	}
	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("cannot remove the probe link: %w", err)
	}
	return nil
}

// TryVXLAN makes a VXLAN link in a network namespace that ends with the call:
// nothing of it is seen outside. It needs root's rights.
func TryVXLAN() error {
	return elsewhere(NetworkNamespace, func() error {
		link := &netlink.Vxlan{Name: "try", VxlanId: 1, Port: 8472}
		if err := netlink.LinkAdd(link); err != nil {
			return fmt.Errorf("cannot make a VXLAN link: %w", err)
		}
		return nil
	})
}

// Nft runs the program nft with a script as its input, in the network namespace of this process, and returns
// what it prints. With the arguments -f - it loads the script, in one transaction. The error has
// what nft says. It blocks until nft or ctx ends.
func Nft(ctx context.Context, script string, args ...string) (string, error) {
	path, err := Program("nft")
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Stdin = strings.NewReader(script)
	var refusal bytes.Buffer
	cmd.Stderr = &refusal
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("nft: %w: %.1000s", err, bytes.TrimSpace(refusal.Bytes()))
	}
	return string(out), nil
}
