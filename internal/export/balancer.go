package export

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/loadbalancer"
)

// balancerFiles are for two machines that hold the address of the API in turns. Where it
// is a name, or an address that is not of the machines' network, HAProxy is alone: who
// owns the address leads it there.
func balancerFiles(p Plan) ([]File, error) {
	s := designed(p)
	// A port that HAProxy needs itself is the only thing that it cannot follow a spec in.
	if _, err := loadbalancer.Render(s.balancerPlan(s.First()), loadbalancer.HAProxy); err != nil {
		return nil, err
	}
	if !holdable(p.Spec) {
		return []File{file("haproxy.cfg", s.balancerFile(s.First(), loadbalancer.HAProxy))}, nil
	}
	if len(p.Spec.Balancers()) == 0 {
		var err error
		if s.Spec, err = withPair(p.Spec); err != nil {
			return nil, err
		}
	}
	files := []File{steps("balancer-steps.md", s)}
	for _, n := range s.Balancers() {
		files = append(files, below(n.Name, s.balancerTree(n))...)
	}
	return files, nil
}

// holdable tells whether machines beside the nodes can hold the address of the API.
func holdable(s *cluster.Spec) bool {
	a, err := netip.ParseAddr(s.EndpointHost())
	network, wrong := netip.ParsePrefix(s.Spec.Network.Nodes)
	taken := slices.ContainsFunc(s.Spec.Nodes, func(n cluster.Node) bool { return n.Address == a.String() })
	return err == nil && wrong == nil && network.Contains(a) && !taken
}

// balancerTree is the tree of a balancer.
func (s site) balancerTree(n cluster.Node) []File {
	return []File{
		{prepareScript, render("prepare-balancer.sh", member{s, n}), 0o755},
		file("etc/haproxy/haproxy.cfg", s.balancerFile(n, loadbalancer.HAProxy)),
		file("etc/keepalived/keepalived.conf", s.balancerFile(n, loadbalancer.Keepalived)),
	}
}

// anyInterface stands in keepalived's file until the machine knows its own.
const anyInterface = "eth0"

// balancerFile is one that kuorum lb config prints too; for several zones with --check.
func (s site) balancerFile(n cluster.Node, kind loadbalancer.Kind) []byte {
	files, err := loadbalancer.Render(s.balancerPlan(n), kind)
	if err != nil {
		panic(fmt.Sprintf("the spec is not valid: %v", err))
	}
	return bytes.Replace(files[0].Data, []byte(ownBalancers), nil, 1)
}

// ownBalancers is true of kuorum's nodes only.
const ownBalancers = "# Nodes of the cluster do not need it: each has a balancer of its own.\n"

// balancerPlan leads to API servers that kubeadm runs: they are at the port where clients
// look for them. Checks believe them, since balancers begin before there is an authority.
func (s site) balancerPlan(n cluster.Node) loadbalancer.Plan {
	address := func(text string) netip.Addr {
		a, _ := netip.ParseAddr(text) // Validate has seen to it
		return a
	}
	vip := s.Spec.Spec.Endpoint.VIP
	p := loadbalancer.Plan{
		Cluster: s.Metadata.Name, Listen: loadbalancer.Everywhere(address(s.Host), s.Port),
		Router: loadbalancer.Router{
			Address: address(s.Host), Interface: anyInterface, Name: n.Name, Self: address(n.Address), Alone: true, Multicast: vip.Multicast,
			ID: uint8(vip.ID), Interval: time.Duration(vip.Interval), //nolint:gosec // of 8 bits
		},
	}
	if slices.ContainsFunc(s.Servers(), func(other cluster.Node) bool { return other.Zone != s.Servers()[0].Zone }) {
		p.Check = 3 * max(time.Duration(s.Spec.Spec.Etcd.Heartbeat), loadbalancer.DefaultCheck) // a round trip may take a heartbeat, and a handshake takes two
	}
	for _, server := range s.Servers() {
		p.Servers = append(p.Servers, loadbalancer.Server{Name: server.Name, Address: netip.AddrPortFrom(address(server.Address), component.PortAPI)})
	}
	if n.Role == cluster.RoleServer {
		p.Router.API = netip.AddrPortFrom(address(n.Address), component.PortAPI)
	}
	for _, other := range s.Holders() {
		if other.Name != n.Name {
			p.Router.Peers = append(p.Router.Peers, address(other.Address))
		}
	}
	return p
}
