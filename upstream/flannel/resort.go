package main

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"

	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/vishvananda/netlink"
)

// lastResort is the metric of a route that counts where there is no other.
const lastResort = 1 << 16

// lastResorts keep packets for pods from leaving by the default route. Who sends to a pod of this machine that is gone hears so at
// once, and does not wait for minutes. While WireGuard's link is away nothing is sent as it is.
func lastResorts(network *subnet.Config, own *lease.Lease) (routes []netlink.Route) {
	add := func(here, all *net.IPNet) {
		routes = append(routes, netlink.Route{Type: syscall.RTN_UNREACHABLE, Dst: here, Priority: lastResort})
		if network.BackendType == wireguardType && all.String() != here.String() {
			routes = append(routes, netlink.Route{Type: syscall.RTN_BLACKHOLE, Dst: all, Priority: lastResort})
		}
	}
	add(own.Subnet.ToIPNet(), network.Network.ToIPNet())
	if network.EnableIPv6 {
		add(own.IPv6Subnet.ToIPNet(), network.IPv6Network.ToIPNet())
	}
	return routes
}

// keepLastResorts adds those that are missing, and removes those of an earlier lease: its range may be another node's now.
func keepLastResorts(network *subnet.Config, own *lease.Lease) error {
	have, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) { // what is not listed then is replaced by itself
		return fmt.Errorf("cannot see which packets are refused: %w", err)
	}
	missing, outdated := compareLastResorts(have, network, own)
	for _, r := range outdated {
		if err := netlink.RouteDel(&r); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("cannot let packets for %s pass: %w", r.Dst, err)
		}
	}
	for _, r := range missing {
		if err := netlink.RouteReplace(&r); err != nil {
			return fmt.Errorf("cannot refuse packets that have no way to %s: %w", r.Dst, err)
		}
	}
	return nil
}

// isLastResort tells ours from the routes of the machine's owner. netlink's RT_FILTER_PRIORITY filters nothing.
func isLastResort(r netlink.Route, network *subnet.Config) bool {
	if r.Priority != lastResort || r.Dst == nil {
		return false
	}
	pods := network.Network.ToIPNet()
	if network.EnableIPv6 && r.Dst.IP.To4() == nil {
		pods = network.IPv6Network.ToIPNet()
	}
	bits, _ := r.Dst.Mask.Size()
	least, _ := pods.Mask.Size()
	return pods.Contains(r.Dst.IP) && bits >= least
}

// compareLastResorts takes all routes of the machine.
func compareLastResorts(have []netlink.Route, network *subnet.Config, own *lease.Lease) (missing, outdated []netlink.Route) {
	want := lastResorts(network, own)
	missing = slices.Clone(want)
	for _, r := range have {
		if !isLastResort(r, network) {
			continue
		}
		same := func(w netlink.Route) bool { return w.Type == r.Type && w.Dst.String() == r.Dst.String() }
		missing = slices.DeleteFunc(missing, same)
		if r.Type == syscall.RTN_UNREACHABLE && !slices.ContainsFunc(want, same) {
			outdated = append(outdated, r)
		}
	}
	return missing, outdated
}
