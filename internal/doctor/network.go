package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
)

// wiring is what a machine has of a network before it becomes a node.
type wiring struct {
	link   string // of the node's address
	mtu    int    // of that link, in bytes
	ipv6   bool   // it has an address in the nodes' network of IPv6
	routes []host.Route
}

// FitsNetwork is nil if this machine can be that node in a cluster's network; vip is the API's virtual IP of IPv6, or zero. What does not fit is a
// *cluster.Problem with ExitRefused that names the field of cluster.yaml, or the problem that Backend finds. Nothing is changed.
func FitsNetwork(n cluster.Network, node cluster.Node, vip netip.Addr) error {
	if err := ownsNone(append(n.LoadBalancers.Pool(), vip)); err != nil {
		return err
	}
	holdsVIP := node.Role == cluster.RoleBalancer && vip.IsValid()
	if !node.Role.RunsPods() && !holdsVIP {
		return nil
	}
	w, err := lookAtWiring(n, node.Address, vip)
	switch {
	case err != nil:
		return fmt.Errorf("cannot compare this machine's network with the cluster's: %w", err)
	case node.Role.RunsPods():
		return cmp.Or(w.fits(n), FirstProblem(Backend(n)))
	case !w.ipv6:
		return w.lacksIPv6(n, "it could not answer at spec.endpoint.vip.ipv6, which balancers hold in turns")
	}
	return nil
}

// FitsRoutes is the part of FitsNetwork that a lab's host can answer: nil unless it has a route into a range of pods or Services.
// Machines in the host's network could not join such a cluster.
func FitsRoutes(n cluster.Network) error {
	routes, err := host.Routes()
	if err != nil {
		return fmt.Errorf("cannot compare this machine's routes with the cluster's network: %w", err)
	}
	err = wiring{routes: routes}.leavesFree(n)
	if problem, ok := errors.AsType[*cluster.Problem](err); ok {
		problem.Why = "machines in this one's network could not join a cluster with that range"
		problem.Do = "give that field another range in a cluster.yaml, then: kuorum up -f cluster.yaml"
	}
	return err
}

// ownsNone is nil if none of a cluster's virtual addresses of IPv6 is this machine's own, which cluster.yaml cannot tell. Else
// it is a *cluster.Problem with ExitRefused.
func ownsNone(virtual []netip.Addr) error {
	for _, a := range virtual {
		if !a.Is6() {
			continue
		}
		own, err := host.AddressIn(netip.PrefixFrom(a, a.BitLen()), "")
		if err != nil {
			return err
		}
		if own.IsValid() {
			return &cluster.Problem{
				What: a.String() + " is this machine's own", Why: "the cluster's nodes hold it in turns: spec.endpoint.vip.ipv6, or spec.network.loadBalancers",
				Do: "give the machine another address, then join again", Exit: cluster.ExitRefused,
			}
		}
	}
	return nil
}

// Backend tries what the pod network's backend needs of this kernel, if anything.
func Backend(n cluster.Network) []Check {
	if n.Backend != cluster.BackendVXLAN {
		return nil
	}
	return []Check{vxlan(host.TryVXLAN())}
}

func lookAtWiring(n cluster.Network, address string, vip netip.Addr) (w wiring, err error) {
	own, err := netip.ParseAddr(address)
	if err != nil {
		return w, err
	}
	if w.link, err = host.LinkOf(own); err != nil {
		return w, err
	}
	link, err := net.InterfaceByName(w.link)
	if err != nil {
		return w, err
	}
	w.mtu = link.MTU
	if nodes, none := netip.ParsePrefix(n.IPv6.Nodes); none == nil {
		second, err := host.AddressIn(nodes, n.IPv6Beside(address, vip))
		if err != nil {
			return w, err
		}
		w.ipv6 = second.IsValid()
	}
	w.routes, err = host.Routes()
	return w, err
}

func (w wiring) fits(n cluster.Network) error {
	if n.DualStack() && !w.ipv6 {
		return w.lacksIPv6(n, "pods of this cluster have IPv6, which its nodes carry between their own addresses in spec.network.ipv6.nodes")
	}
	if n.ConnectsPods() && w.mtu < n.MTU {
		return &cluster.Problem{
			What: fmt.Sprintf("the link %s has an MTU of %d, and spec.network.mtu is %d", w.link, w.mtu, n.MTU),
			Why:  "large packets from the pods of other nodes would be lost on it",
			Do:   fmt.Sprintf("ip link set %s mtu %d    (if its network carries that; else the cluster needs a lower one)", w.link, n.MTU), Exit: cluster.ExitRefused,
		}
	}
	return w.leavesFree(n)
}

func (w wiring) lacksIPv6(n cluster.Network, why string) error {
	return &cluster.Problem{
		What: "this machine has no address in " + n.IPv6.Nodes + " on " + w.link, Why: why,
		Do: "give that link one, then join again", Exit: cluster.ExitRefused,
	}
}

// leavesFree refuses routes into the cluster's ranges. Wider ones, such as the default route, give way to the cluster's own.
func (w wiring) leavesFree(n cluster.Network) error {
	ranges := map[string]string{"services": n.Services, "ipv6.services": n.IPv6.Services}
	if n.ConnectsPods() { // else packets of pods, and their routes, are somebody else's
		ranges["pods"], ranges["ipv6.pods"] = n.Pods, n.IPv6.Pods
	}
	for _, r := range w.routes {
		for field, text := range ranges {
			taken, none := netip.ParsePrefix(text)
			if none != nil || !host.Within(r.To, taken) || strings.HasSuffix(field, "pods") && w.leftByNode(n, r) {
				continue
			}
			return &cluster.Problem{
				What: fmt.Sprintf("this machine has a route to %s, which is in spec.network.%s, %s", r.To, field, taken),
				Why:  "either those addresses or the cluster's would not be reached from here",
				Do:   fmt.Sprintf("ip route delete %s    (if nobody needs it; else the cluster needs another range)", r.To), Exit: cluster.ExitRefused,
			}
		}
	}
	return nil
}

// leftByNode tells a route to pods as a node has them: a machine that has lost its files may join again without a restart.
func (w wiring) leftByNode(n cluster.Network, r host.Route) bool {
	if strings.HasPrefix(r.Link, "flannel") || strings.HasPrefix(r.Link, "veth") {
		return true
	}
	return n.Backend == cluster.BackendHostGW && r.Link == w.link && r.Gateway && (r.To.Addr().Is6() || r.To.Bits() == n.PodPrefix)
}
