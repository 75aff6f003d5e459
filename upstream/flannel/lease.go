package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
	v1 "k8s.io/api/core/v1"
)

const (
	annotations = "flannel.alpha.coreos.com"
	vxlanType   = "vxlan"
)

func annotation(node *v1.Node, name string) string { return node.Annotations[annotations+"/"+name] }

// registered tells whether the flanneld of a node has written its lease.
func registered(node *v1.Node) bool { return annotation(node, "kube-subnet-manager") == "true" }

// leaseOf reads what a node says of itself, which may be anything (ADR 0049). The error is that a backend
// could not follow it. The lease of a machine that has no address of IPv6 yet is of IPv4 only.
func leaseOf(node *v1.Node, network *subnet.Config) (lease.Lease, error) {
	l := lease.Lease{EnableIPv4: true, Attrs: lease.LeaseAttrs{BackendType: annotation(node, "backend-type")}}
	if l.Attrs.BackendType != network.BackendType {
		return l, fmt.Errorf("its backend is %.50q, not %s", l.Attrs.BackendType, network.BackendType)
	}
	pods, noPods := podCIDR(node, network.Network.ToIPNet())
	address, noAddress := publicIP(node, "public-ip", net.IPv4len)
	data, noData := backendData(network.BackendType, annotation(node, "backend-data"))
	if err := errors.Join(noPods, noAddress, noData); err != nil {
		return l, err
	}
	l.Subnet, l.Attrs.PublicIP, l.Attrs.BackendData = ip.FromIPNet(pods), ip.FromIP(address), data
	if !network.EnableIPv6 {
		return l, nil
	}
	return withIPv6(l, node, network)
}

func withIPv6(l lease.Lease, node *v1.Node, network *subnet.Config) (lease.Lease, error) {
	pods, err := podCIDR(node, network.IPv6Network.ToIPNet())
	if err != nil {
		return l, err
	}
	l.IPv6Subnet = ip.FromIP6Net(pods) // upstream compares it also where it is not enabled
	if annotation(node, "public-ipv6") == "" {
		return l, nil
	}
	address, noAddress := publicIP(node, "public-ipv6", net.IPv6len)
	data, noData := backendData(network.BackendType, annotation(node, "backend-v6-data"))
	if err := errors.Join(noAddress, noData); err != nil {
		return l, err
	}
	l.EnableIPv6, l.Attrs.PublicIPv6, l.Attrs.BackendV6Data = true, ip.FromIP6(address), data
	return l, nil
}

// podCIDR is a node's part of all. A route to any other range could take what is meant for servers.
func podCIDR(node *v1.Node, all *net.IPNet) (*net.IPNet, error) {
	for _, text := range node.Spec.PodCIDRs {
		_, part, err := net.ParseCIDR(text)
		if err == nil && len(part.Mask) == len(all.Mask) && slices.Compare(part.Mask, all.Mask) >= 0 && all.Contains(part.IP) {
			return part, nil
		}
	}
	return nil, fmt.Errorf("none of its pod CIDRs %q is a part of %s", node.Spec.PodCIDRs, all)
}

// publicIP is the address of so many bytes in an annotation. Upstream keeps it as a number, and would lose a leading zero.
func publicIP(node *v1.Node, name string, bytes int) (net.IP, error) {
	address, _ := netip.ParseAddr(annotation(node, name))
	if found := address.AsSlice(); address.IsGlobalUnicast() && len(found) == bytes && found[0] != 0 {
		return found, nil
	}
	return nil, fmt.Errorf("its %s, %.50q, is no machine's address of that family", name, annotation(node, name))
}

// identity is what the others must know of a machine, besides its address.
type identity struct {
	VtepMAC   string `json:",omitempty"` // with vxlan
	PublicKey string `json:",omitempty"` // with WireGuard, as is Port
	Port      uint16 `json:",omitempty"`
}

// backendData is the identity in text, spelled in the one way by which two can be compared.
func backendData(backend, text string) (json.RawMessage, error) {
	who := identityIn([]byte(text))
	switch backend {
	case vxlanType:
		mac, err := net.ParseMAC(who.VtepMAC)
		if err != nil || len(mac) != 6 || mac[0]&1 != 0 || slices.Max(mac) == 0 {
			return nil, fmt.Errorf("its backend data, %.100q, has no link's hardware address", text)
		}
		return json.Marshal(identity{VtepMAC: mac.String()})
	case wireguardType:
		key, err := wgtypes.ParseKey(who.PublicKey)
		if err != nil {
			return nil, fmt.Errorf("its backend data, %.100q, has no key of WireGuard", text)
		}
		return json.Marshal(identity{PublicKey: key.String(), Port: who.Port})
	}
	return nil, nil
}

// identityIn is empty if data has none.
func identityIn(data json.RawMessage) (who identity) {
	if err := json.Unmarshal(data, &who); err != nil {
		return identity{}
	}
	return who
}

// clash names what two leases have in common and must not, since one machine would get the other's packets; empty: nothing.
func clash(a, b lease.Lease) string {
	one, other := identityIn(a.Attrs.BackendData), identityIn(b.Attrs.BackendData)
	same := func(a, b string) bool { return a != "" && a == b }
	switch {
	case a.Subnet.Overlaps(b.Subnet), !a.IPv6Subnet.Empty() && a.IPv6Subnet.Overlaps(b.IPv6Subnet):
		return "pod CIDR"
	case same(one.PublicKey, other.PublicKey):
		return "key"
	case same(one.VtepMAC, other.VtepMAC), same(identityIn(a.Attrs.BackendV6Data).VtepMAC, identityIn(b.Attrs.BackendV6Data).VtepMAC):
		return "hardware address"
	}
	return ""
}
