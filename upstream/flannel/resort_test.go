package main

import (
	"fmt"
	"net"
	"syscall"
	"testing"

	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/vishvananda/netlink"
)

// TestLastResorts: routes of the machine's owner stay, such as that of a delegated prefix.
func TestLastResorts(t *testing.T) {
	route := func(kind int, to string, metric int) netlink.Route {
		_, dst, err := net.ParseCIDR(to)
		if err != nil {
			t.Fatal(err)
		}
		return netlink.Route{Type: kind, Dst: dst, Priority: metric}
	}
	own, all := route(syscall.RTN_UNREACHABLE, "10.244.1.0/24", lastResort), route(syscall.RTN_BLACKHOLE, "10.244.0.0/16", lastResort)
	earlier := route(syscall.RTN_UNREACHABLE, "10.244.7.0/24", lastResort)
	owners := []netlink.Route{
		route(syscall.RTN_UNREACHABLE, "2001:db8::/56", lastResort), route(syscall.RTN_UNREACHABLE, "10.244.9.0/24", 0),
		route(syscall.RTN_UNREACHABLE, "0.0.0.0/0", lastResort), route(syscall.RTN_UNREACHABLE, "10.244.0.0/15", lastResort),
	}
	for name, c := range map[string]struct {
		backend                 string
		have, missing, outdated []netlink.Route
	}{
		"whole":                  {backend: wireguardType, have: []netlink.Route{own, all}},
		"none yet":               {backend: vxlanType, have: owners, missing: []netlink.Route{own}},
		"another lease":          {backend: vxlanType, have: []netlink.Route{earlier}, missing: []netlink.Route{own}, outdated: []netlink.Route{earlier}},
		"the blackhole has gone": {backend: wireguardType, have: []netlink.Route{own, route(syscall.RTN_UNICAST, "10.244.0.0/16", 0)}, missing: []netlink.Route{all}},
	} {
		network := &subnet.Config{BackendType: c.backend, Network: ip.FromIPNet(all.Dst)}
		missing, outdated := compareLastResorts(c.have, network, &lease.Lease{Subnet: ip.FromIPNet(own.Dst)})
		if got, want := fmt.Sprint(missing, outdated), fmt.Sprint(c.missing, c.outdated); got != want {
			t.Errorf("%s: missing and outdated are %s, want %s", name, got, want)
		}
	}
}
