package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// errDamaged is for a link that somebody has removed or changed. Upstream's backends make theirs once in a process.
var errDamaged = errors.New("the overlay is damaged")

// subnets are machines' parts of the pod network, each as in "10.244.1.0/24", and where that machine is; an
// empty address: wherever.
type subnets map[string]string

// has tells whether s leads to that subnet, at its machine.
func (s subnets) has(subnet, machine string) bool {
	at, known := s[subnet]
	return known && (at == machine || at == "")
}

// leadTo tells whether s leads to all pods of a lease.
func (s subnets) leadTo(l *lease.Lease) bool {
	return s.has(l.Subnet.String(), l.Attrs.PublicIP.String()) && (!l.EnableIPv6 || s.has(l.IPv6Subnet.String(), l.Attrs.PublicIPv6.String()))
}

// ways lead to the pods of other machines.
type ways struct {
	links map[int]string // of vxlan, by family; without a name there is none
	pods  map[int]string // with WireGuard, by family: all pods' range, for which there is one route
	own   identity
}

// waysOf are those that the machine with that lease has in network.
func waysOf(network *subnet.Config, own *lease.Lease) (*ways, error) {
	w := &ways{links: map[int]string{netlink.FAMILY_V4: ""}, own: identityIn(own.Attrs.BackendData)}
	if network.EnableIPv6 {
		w.links[netlink.FAMILY_V6] = ""
	}
	if network.BackendType != vxlanType {
		if network.BackendType == wireguardType {
			w.pods = map[int]string{netlink.FAMILY_V4: network.Network.String()}
		}
		if w.pods != nil && network.EnableIPv6 {
			w.pods[netlink.FAMILY_V6] = network.IPv6Network.String()
		}
		return w, nil
	}
	vxlan := struct{ VNI int }{VNI: 1}
	if err := json.Unmarshal(network.Backend, &vxlan); err != nil {
		return nil, fmt.Errorf("cannot read the backend's configuration: %w", err)
	}
	for family := range w.links { // as upstream names them
		w.links[family] = fmt.Sprintf("flannel.%d", vxlan.VNI)
		if family == netlink.FAMILY_V6 {
			w.links[family] = fmt.Sprintf("flannel-v6.%d", vxlan.VNI)
		}
	}
	return w, nil
}

// look finds the subnets to which there are whole ways. It fails with errDamaged when somebody has damaged a link.
func (w *ways) look() (subnets, error) {
	all := subnets{}
	if w.pods != nil {
		return w.lookAtPeers()
	}
	for family, link := range w.links {
		some, err := lookAt(family, link)
		if err != nil {
			return nil, err
		}
		maps.Copy(all, some)
	}
	return all, nil
}

// lookAtPeers finds the subnets that WireGuard knows of, if packets come to it.
func (w *ways) lookAtPeers() (subnets, error) {
	link, err := upLink(wireguardLink)
	if err != nil {
		return nil, err
	}
	for family, all := range w.pods {
		routes, err := routesOf(link, family)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Dst != nil && r.Dst.String() == all }) {
			return nil, fmt.Errorf("%w: the route of %s to %s has gone", errDamaged, all, wireguardLink)
		}
	}
	control, err := wgctrl.New()
	if err != nil {
		return nil, err
	}
	defer control.Close()
	device, err := control.Device(wireguardLink)
	if err != nil {
		return nil, fmt.Errorf("cannot ask %s for its peers: %w", wireguardLink, err)
	}
	if device.PublicKey.String() != w.own.PublicKey || device.ListenPort != int(w.own.Port) {
		return nil, fmt.Errorf("%w: %s has another key or port than the other machines know", errDamaged, wireguardLink)
	}
	return peered(device.Peers, time.Now()), nil
}

// peered are the subnets of peers. One that moves is found by what it sends, unless this machine has moved as well:
// then both send to where the other was. Endpoints have IPv4.
func peered(peers []wgtypes.Peer, now time.Time) subnets {
	all := subnets{}
	for _, p := range peers {
		silent := p.Endpoint != nil && now.Sub(p.LastHandshakeTime) > unheard
		for _, pods := range p.AllowedIPs {
			machine := ""
			if silent && pods.IP.To4() != nil {
				machine = p.Endpoint.IP.String()
			}
			all[pods.String()] = machine
		}
	}
	return all
}

// unheard is longer than a peer that is there is silent: it shakes hands every two minutes.
const unheard = 5 * time.Minute

func upLink(name string) (netlink.Link, error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil, fmt.Errorf("%w: the link %s has gone: %w", errDamaged, name, err)
	}
	if link.Attrs().Flags&net.FlagUp == 0 {
		return nil, fmt.Errorf("%w: the link %s is down", errDamaged, name)
	}
	return link, nil
}

// routesOf fails where the link has lost its address: the machine's own packets would come from one that the others do not take.
func routesOf(link netlink.Link, family int) ([]netlink.Route, error) {
	name := link.Attrs().Name
	if own, err := netlink.AddrList(link, family); err == nil && !slices.ContainsFunc(own, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() }) {
		return nil, fmt.Errorf("%w: the address of %s has gone", errDamaged, name)
	}
	routes, err := netlink.RouteList(link, family)
	if err != nil {
		return nil, fmt.Errorf("cannot list the routes of %s: %w", name, err)
	}
	return routes, nil
}

func lookAt(family int, name string) (subnets, error) {
	if name == "" {
		routes, err := netlink.RouteList(nil, family)
		if err != nil {
			return nil, fmt.Errorf("cannot list routes: %w", err)
		}
		return reached(routes, nil), nil
	}
	link, err := upLink(name)
	if err != nil {
		return nil, err
	}
	routes, err := routesOf(link, family)
	if err != nil {
		return nil, err
	}
	neighbours := []netlink.Neigh{}
	for _, kind := range []int{family, syscall.AF_BRIDGE} {
		some, err := netlink.NeighList(link.Attrs().Index, kind)
		if err != nil {
			return nil, fmt.Errorf("cannot list the neighbours of %s: %w", name, err)
		}
		neighbours = append(neighbours, some...)
	}
	return reached(routes, neighbours), nil
}

// reached are the subnets to which routes lead by a gateway. With vxlan, neighbours are not nil, and must have
// the gateway's hardware address, and the machine at which that is.
func reached(routes []netlink.Route, neighbours []netlink.Neigh) subnets {
	hardware, machines := map[string]string{}, map[string]string{}
	for _, n := range neighbours {
		switch {
		case n.State&netlink.NUD_PERMANENT == 0 || n.HardwareAddr == nil || n.IP == nil:
		case n.Family == syscall.AF_BRIDGE:
			machines[n.HardwareAddr.String()] = n.IP.String()
		default:
			hardware[n.IP.String()] = n.HardwareAddr.String()
		}
	}
	found := subnets{}
	for _, r := range routes {
		if r.Gw == nil || r.Dst == nil {
			continue
		}
		machine := r.Gw.String()
		if neighbours != nil {
			machine = machines[hardware[machine]]
		}
		if machine != "" {
			found[r.Dst.String()] = machine
		}
	}
	return found
}
