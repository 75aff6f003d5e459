package host

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
)

// TestAddresses: those by which others may reach this machine, whether the link
// is up or not, and no others.
func TestAddresses(t *testing.T) {
	if err := elsewhere(NetworkNamespace, func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		for _, text := range []string{"198.18.0.62/24", "10.1.2.3/8", "169.254.20.10/32", "127.0.0.2/8", "fd00::1/64"} {
			address, err := netlink.ParseAddr(text)
			if err != nil {
				return err
			}
			if err := netlink.AddrAdd(lo, address); err != nil && address.IP.To4() != nil {
				return err
			}
		}
		got, err := Addresses()
		if want := []netip.Addr{netip.MustParseAddr("10.1.2.3"), netip.MustParseAddr("198.18.0.62")}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// TestRemoveWhatHasGone: between the look at a cable and its removal the kernel may have
// removed it.
func TestRemoveWhatHasGone(t *testing.T) {
	if err := elsewhere(NetworkNamespace, func() error {
		if err := netlink.LinkAdd(&netlink.Veth{Name: "here", PeerName: "there"}); err != nil {
			return err
		}
		here, err := netlink.LinkByName("here")
		if err != nil {
			return err
		}
		there, err := netlink.LinkByName("there")
		if err != nil {
			return err
		}
		return errors.Join(remove(there), remove(here))
	}); err != nil {
		t.Error(err)
	}
}

// TestAddressOfTheSameLink: flannel does not start with addresses of two links.
func TestAddressOfTheSameLink(t *testing.T) {
	if err := elsewhere(NetworkNamespace, func() error {
		err := netlink.LinkAdd(&netlink.Veth{Name: "here", PeerName: "there"})
		for address, link := range map[string]string{"2001:2::2/128": "lo", "2001:2::5/64": "here", "198.18.0.5/24": "here", "198.18.1.5/24": "there"} {
			err = errors.Join(err, configure(link, netip.MustParsePrefix(address)))
		}
		for beside, want := range map[string]string{"198.18.0.5": "2001:2::5", "198.18.1.5": "invalid IP", "": "2001:2::2"} {
			if got, err := AddressIn(netip.MustParsePrefix("2001:2::/48"), beside); err != nil || got.String() != want {
				t.Errorf("beside %q: %s, want %s: %v", beside, got, want, err)
			}
		}
		return err
	}); err != nil {
		t.Error(err)
	}
}

func TestInterruptedDump(t *testing.T) {
	for interruptions, want := range map[int]error{3: nil, 1000: netlink.ErrDumpInterrupted} {
		_, err := dump(func() ([]netlink.Link, error) {
			if interruptions--; interruptions >= 0 {
				return nil, netlink.ErrDumpInterrupted
			}
			return nil, nil
		})
		if !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestRouteByLink(t *testing.T) {
	own, pod := netip.MustParseAddr("10.244.0.1"), netip.MustParseAddr("10.244.0.2")
	if err := elsewhere(NetworkNamespace, func() error {
		if err := netlink.LinkAdd(&netlink.Veth{Name: "here", PeerName: "there"}); err != nil {
			return err
		}
		for i := range 2 {
			if made, err := RouteByLink("here", own, pod); made != (i == 0) || err != nil {
				t.Errorf("try %d: made %v: %v", i, made, err)
			}
		}
		if _, err := RouteByLink("gone", own, pod); !errors.Is(err, ErrNoLink) {
			t.Errorf("without the link: %v", err)
		}
		routed, err := Destinations()
		if !slices.Contains(routed, single(pod)) {
			t.Errorf("there are routes to %v", routed)
		}
		return err
	}); err != nil {
		t.Error(err)
	}
}

// TestAddVethLeavesNothingHalfMade: its far end is in this namespace too. TestDualStack compares a whole one with that of ptp.
func TestAddVethLeavesNothingHalfMade(t *testing.T) {
	if err := elsewhere(NetworkNamespace, func() error {
		v := Veth{Name: "here", Peer: "there", MTU: 1400, Namespace: "/proc/thread-self/ns/net"}
		v.Addresses = []PeerAddress{{netip.MustParsePrefix("10.244.0.2/24"), netip.MustParseAddr("fd44::1")}}
		if err := AddVeth(v); err == nil || LinkUp("here") == nil {
			t.Errorf("with a gateway of another family the link stays: %v", err)
		}
		v.Addresses = []PeerAddress{{netip.MustParsePrefix("fd44::2/64"), netip.MustParseAddr("fd44::1")}}
		if Sysctl("net/ipv6/conf/default/disable_ipv6", "1") != nil || AddVeth(v) != nil || AddVeth(v) == nil {
			t.Error("without IPv6 it is not made exactly once")
		}
		return LinkUp("here")
	}); err != nil {
		t.Error(err)
	}
}
