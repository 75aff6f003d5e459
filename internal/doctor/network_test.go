package doctor

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
)

func TestWiringFits(t *testing.T) {
	by := func(to, link string) []host.Route {
		return []host.Route{{To: netip.MustParsePrefix(to), Link: link, Gateway: true}}
	}
	for name, tc := range map[string]struct {
		backend string
		wiring  wiring
		says    string // empty: it fits
	}{
		"a larger MTU":            {"vxlan", wiring{mtu: 9000, ipv6: true}, ""},
		"a smaller one":           {"vxlan", wiring{mtu: 1450, ipv6: true}, "eth0 has an MTU of 1450, and spec.network.mtu is 1500"},
		"no IPv6":                 {"vxlan", wiring{mtu: 1500}, "no address in fd00::/64"},
		"the default route":       {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("0.0.0.0/0", "eth0")}, ""},
		"a wider route":           {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("10.0.0.0/8", "tun0")}, ""},
		"a VPN among the pods":    {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("10.244.8.0/24", "tun0")}, "10.244.8.0/24, which is in spec.network.pods"},
		"a router among the pods": {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("10.244.8.0/24", "eth0")}, "spec.network.pods"},
		"all of the Services":     {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("10.96.0.0/16", "eth0")}, "spec.network.services"},
		"among those of IPv6":     {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("fd00:1:0:3::/64", "eth1")}, "spec.network.ipv6.pods"},
		"left by the overlay":     {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("10.244.1.0/24", "flannel.1")}, ""},
		"left by a pod":           {"vxlan", wiring{mtu: 1500, ipv6: true, routes: by("10.244.1.2/32", "veth1234")}, ""},
		"left by host-gw":         {"host-gw", wiring{mtu: 1500, ipv6: true, routes: by("10.244.1.0/24", "eth0")}, ""},
		"not left by host-gw":     {"host-gw", wiring{mtu: 1500, ipv6: true, routes: by("10.244.0.0/20", "eth0")}, "spec.network.pods"},
		"somebody else's pods":    {"none", wiring{mtu: 1400, ipv6: true, routes: by("10.244.1.0/24", "cali1")}, ""},
		"Services are never his":  {"none", wiring{mtu: 1500, ipv6: true, routes: by("10.96.1.0/24", "tun0")}, "spec.network.services"},
	} {
		tc.wiring.link = "eth0"
		err := tc.wiring.fits(cluster.Network{
			Backend: tc.backend, MTU: 1500, Pods: "10.244.0.0/16", PodPrefix: 24, Services: "10.96.0.0/16",
			IPv6: cluster.IPv6{Nodes: "fd00::/64", Pods: "fd00:1::/56", Services: "fd00:2::/112"},
		})
		problem, refused := errors.AsType[*cluster.Problem](err)
		if (err == nil) != (tc.says == "") || err != nil && (!refused || problem.ExitCode() != cluster.ExitRefused || !strings.Contains(problem.What, tc.says)) {
			t.Errorf("%s: got %v, want %q", name, err, tc.says)
		}
	}
}

// TestOwnsNone takes the one address of IPv6 that every machine has.
func TestOwnsNone(t *testing.T) {
	others := []netip.Addr{{}, netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	if err := ownsNone(others); err != nil {
		t.Error(err)
	}
	if err := ownsNone(append(others, netip.IPv6Loopback())); err == nil || !strings.Contains(err.Error(), "::1 is this machine's own") {
		t.Errorf("got %v", err)
	}
}

// TestBalancerNeedsIPv6 only for a virtual IP of that. The loopback stands for its link.
func TestBalancerNeedsIPv6(t *testing.T) {
	vip := netip.MustParseAddr("2001:db8::fe")
	for _, c := range []struct {
		role        cluster.Role
		vip         netip.Addr
		nodes, says string
	}{
		{cluster.RoleBalancer, vip, "2001:db8::/64", "this machine has no address in 2001:db8::/64 on lo"},
		{cluster.RoleBalancer, vip, "::/64", "<nil>"},
		{cluster.RoleBalancer, netip.Addr{}, "2001:db8::/64", "<nil>"},
		{cluster.RoleEtcd, vip, "2001:db8::/64", "<nil>"},
	} {
		n := cluster.Network{IPv6: cluster.IPv6{Nodes: c.nodes}}
		if err := FitsNetwork(n, cluster.Node{Role: c.role, Address: "127.0.0.1"}, c.vip); !strings.HasPrefix(fmt.Sprint(err), c.says) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
