package main

import (
	"maps"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// way is what upstream makes for a machine with vxlan.
func way(t *testing.T, subnet, hardware string) (netlink.Route, []netlink.Neigh) {
	t.Helper()
	gateway, to, err := net.ParseCIDR(subnet)
	if err != nil {
		t.Fatal(err)
	}
	mac, err := net.ParseMAC(hardware)
	if err != nil {
		t.Fatal(err)
	}
	return netlink.Route{Dst: to, Gw: gateway}, []netlink.Neigh{
		{Family: netlink.FAMILY_V4, State: netlink.NUD_PERMANENT, IP: gateway, HardwareAddr: mac},
		{Family: syscall.AF_BRIDGE, State: netlink.NUD_PERMANENT, IP: net.IPv4(192, 0, 2, 1), HardwareAddr: mac},
	}
}

func TestReached(t *testing.T) {
	const at = "192.0.2.1"
	one, ofOne := way(t, "10.244.1.0/24", "02:00:00:00:00:01")
	two, ofTwo := way(t, "10.244.2.0/24", "02:00:00:00:00:02")
	routes := []netlink.Route{one, two, {Dst: one.Dst}}
	for name, tc := range map[string]struct {
		neighbours []netlink.Neigh
		want       subnets
	}{
		"whole":                            {append(ofOne, ofTwo...), subnets{"10.244.1.0/24": at, "10.244.2.0/24": at}},
		"without vxlan":                    {nil, subnets{"10.244.1.0/24": one.Gw.String(), "10.244.2.0/24": two.Gw.String()}},
		"no neighbours":                    {[]netlink.Neigh{}, subnets{}},
		"one without a hardware address":   {append([]netlink.Neigh{ofOne[1]}, ofTwo...), subnets{"10.244.2.0/24": at}},
		"one whose machine is not known":   {append([]netlink.Neigh{ofOne[0]}, ofTwo...), subnets{"10.244.2.0/24": at}},
		"those of others are not enough":   {[]netlink.Neigh{ofOne[0], ofTwo[1]}, subnets{}},
		"a neighbour that is not for ever": {[]netlink.Neigh{ofOne[1], {Family: netlink.FAMILY_V4, State: netlink.NUD_STALE, IP: one.Gw, HardwareAddr: ofOne[0].HardwareAddr}}, subnets{}},
	} {
		if got := reached(routes, tc.neighbours); !maps.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

// TestPeered: where a peer is counts only if nothing is heard of it.
func TestPeered(t *testing.T) {
	now := time.Now()
	peer := func(silence time.Duration) []wgtypes.Peer {
		return []wgtypes.Peer{{
			Endpoint: &net.UDPAddr{IP: net.IPv4(192, 0, 2, 1)}, LastHandshakeTime: now.Add(-silence),
			AllowedIPs: []net.IPNet{{IP: net.IPv4(10, 244, 1, 0).To4(), Mask: net.CIDRMask(24, 32)}, {IP: net.ParseIP("fd00:1::"), Mask: net.CIDRMask(64, 128)}},
		}}
	}
	for silence, want := range map[time.Duration]string{time.Minute: "", time.Hour: "192.0.2.1"} {
		if got := peered(peer(silence), now); !maps.Equal(got, subnets{"10.244.1.0/24": want, "fd00:1::/64": ""}) {
			t.Errorf("after %v of silence: %v", silence, got)
		}
	}
}
