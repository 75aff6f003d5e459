package design

import (
	"cmp"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/cluster"
	"kuorum/internal/review"
	"kuorum/internal/sizing"
)

// diskLabel is what Kubernetes' own pages call it.
const diskLabel = "disktype"

// exampleAPI stands for a name that nobody knows yet.
const exampleAPI = "api.example.org"

// write makes the cluster.yaml of what was chosen.
func (c core) write() *cluster.Spec {
	s := &cluster.Spec{Metadata: cluster.Metadata{Name: c.Name}}
	b := &s.Spec
	b.Nodes = c.nodesWithLabels()
	machines, _ := netip.ParsePrefix(cmp.Or(c.Network, machineRange(len(b.Nodes)))) // checked when it was answered
	pods, services := c.ranges(machines)                                            // valid, see roomForAll
	b.Network = cluster.Network{Nodes: machines.String(), Pods: pods.String(), Services: services.String(), MTU: c.place.mtu}
	if c.asks(encryption) {
		b.Network.Backend = cluster.BackendWireGuard
	}
	b.Endpoint = cluster.Endpoint{Type: c.endpoint()}
	if b.Endpoint.Type == cluster.EndpointAddress {
		b.Endpoint.Address = cmp.Or(c.APIAddress, exampleAPI)
	}
	heartbeat := max(advise.Timers(time.Duration(c.RTT), 0).Heartbeat, usualHeartbeat)
	b.Etcd = cluster.Etcd{
		Heartbeat: cluster.Duration(heartbeat), ElectionTimeout: cluster.Duration(advise.ElectionOf(heartbeat)),
		QuotaMiB: max(sizing.EtcdOf(c.load).QuotaMiB, sizing.EtcdOf(sizing.UsualLoad(c.load.Nodes)).QuotaMiB),
	}
	c.addresses(s)
	return s
}

// ranges are those of pods and Services, beside the machines and the address of the API; see sizing.Ranges.
func (c core) ranges(machines netip.Prefix) (pods, services netip.Prefix) {
	return sizing.Ranges(c.load.Nodes, c.services(), machines, rangeOfAPI(c.APIAddress))
}

// addresses gives all nodes theirs, but to none that of the API, which a balancer has or will have.
func (c core) addresses(s *cluster.Spec) {
	endpoint := s.Spec.Endpoint
	s.Spec.Endpoint.Address = c.APIAddress
	if api, err := netip.ParseAddr(s.EndpointHost()); err == nil {
		s.Spec.Endpoint = cluster.Endpoint{Type: cluster.EndpointVIP, Address: api.String()}
		s.Default()
	}
	s.Spec.Endpoint = endpoint
	s.Default()
}

// accepted are the warnings of a review that are left: what was asked for has them, or nothing
// better can be had.
func accepted(s *cluster.Spec) []string {
	var codes []string
	for _, f := range review.Spec(s) {
		if f.Severity == cluster.SeverityWarning && !slices.Contains(codes, f.Code) {
			codes = append(codes, f.Code)
		}
	}
	return codes
}

// notForMachines are the addresses of a network itself, of a lab's switch, of the API, and
// the last.
const notForMachines = 4

// roomForAll refuses a network that has too few addresses, or leaves none for pods.
func (c core) roomForAll() error {
	network, err := netip.ParsePrefix(c.Network)
	if err != nil {
		return nil //nolint:nilerr // nobody has named one, and the example has room
	}
	if room := 1<<(32-network.Bits()) - notForMachines; len(c.nodes) > room {
		return &cluster.Problem{
			What: fmt.Sprintf("%s has addresses for %d machines, and there are to be %d", network, room, len(c.nodes)),
			Do:   "--network with a larger range, or fewer --apps", Exit: cluster.ExitUsage,
		}
	}
	if pods, services := c.ranges(network); !pods.IsValid() || !services.IsValid() {
		return &cluster.Problem{
			What: fmt.Sprintf("beside %s there is no private range left for the pods of %d nodes", network, c.load.Nodes),
			Why:  "ranges of machines, pods and Services must not overlap", Do: "--network with the part of it that the machines are in", Exit: cluster.ExitUsage,
		}
	}
	return nil
}

// address puts the API's address where one was given for a virtual IP, or says why it
// cannot be one.
func (c core) address() *cluster.Finding {
	e := &c.spec.Spec.Endpoint
	if c.APIAddress == "" || e.Type == cluster.EndpointAddress {
		return nil
	}
	if !e.HasVIP() {
		f := wanted("address", "there is no one address of the API with the endpoint "+string(e.Type), "every server answers at its own", "--endpoint address")
		return &f
	}
	before := e.Address
	if e.Address = c.APIAddress; c.spec.Validate() == nil {
		return nil
	}
	e.Address = before
	f := wanted("address", fmt.Sprintf("%s cannot be a virtual IP", c.APIAddress),
		"that is a free address of the machines' own network "+c.spec.Spec.Network.Nodes, "--endpoint address, if somebody else's balancer has it, or another address")
	return &f
}

// usualHeartbeat is etcd's own. A shorter one is for machines whose disks and ways have
// been measured, see kuorum etcd timers.
const usualHeartbeat = 100 * time.Millisecond

// nodesWithLabels are all nodes by role, with their names, and what tells Kubernetes which
// pods each takes.
func (c core) nodesWithLabels() []cluster.Node {
	nodes := slices.Clone(c.nodes)
	slices.SortStableFunc(nodes, func(a, b cluster.Node) int {
		return cmp.Compare(slices.Index(cluster.Roles(), a.Role), slices.Index(cluster.Roles(), b.Role))
	})
	nodes = named(nodes)
	worker := 0
	for i := range nodes {
		n := &nodes[i]
		if n.Role == cluster.RoleServer && !c.take {
			n.Taints = []string{cluster.ControlPlaneTaint}
		}
		if n.Role != cluster.RoleWorker || c.Disks != mixed {
			continue
		}
		kind := hdd
		if worker%2 == 0 {
			kind = ssd
		}
		n.Labels = map[string]string{diskLabel: kind}
		worker++
	}
	return nodes
}

// machineRange is the lab's network, with room for twice as many machines: nobody has said
// where the real ones are.
func machineRange(machines int) string {
	const reserved = 128 // roles have addresses of their own at the beginning
	length := min(32-bits.Len(uint(2*machines+reserved)), 24)
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18}), length).String()
}

// Scaled is a cluster of at most so many machines that behaves as the design does: fewer
// workers, spread as theirs are, and all machines that the API needs. It is for a lab of a
// design that is too large for one computer. s itself is not changed. The error is of
// usage.
func Scaled(s *cluster.Spec, machines int) (*cluster.Spec, error) {
	if machines >= len(s.Spec.Nodes) {
		return s, nil
	}
	least := Least(s)
	if machines < least {
		return nil, &cluster.Problem{
			What: fmt.Sprintf("%s cannot be made with %d machines", s.Metadata.Name, machines),
			Why:  fmt.Sprintf("%d are needed for its API to survive what it is to survive, and for a pod to run", least),
			Do:   fmt.Sprintf("--scale %d", least), Exit: cluster.ExitUsage,
		}
	}
	scaled := *s
	scaled.Spec.Nodes = slices.DeleteFunc(slices.Clone(s.Spec.Nodes), func(n cluster.Node) bool { return n.Role == cluster.RoleWorker })
	scaled.Spec.Nodes = append(scaled.Spec.Nodes, inTurns(s.Workers())[:machines-len(scaled.Spec.Nodes)]...)
	return &scaled, scaled.Validate()
}

// Least is the fewest machines with which Scaled can make it: those that the API needs, and
// one for pods.
func Least(s *cluster.Spec) int {
	n := len(s.Spec.Nodes) - len(s.Workers())
	if len(s.Workers()) > 0 && !slices.ContainsFunc(s.Servers(), cluster.Node.TakesPods) {
		n++
	}
	return n
}

// inTurns are the nodes with the first of each zone first, then the second of each; those
// that take pods come before all others.
func inTurns(nodes []cluster.Node) []cluster.Node {
	turn, seen := map[string]int{}, map[string]int{}
	for _, n := range nodes {
		turn[n.Name] = seen[n.Domain()]
		seen[n.Domain()]++
	}
	sorted := slices.Clone(nodes)
	late := func(n cluster.Node) int { return map[bool]int{false: 1}[n.TakesPods()] }
	slices.SortStableFunc(sorted, func(a, b cluster.Node) int {
		return cmp.Or(cmp.Compare(late(a), late(b)), cmp.Compare(turn[a.Name], turn[b.Name]))
	})
	return sorted
}
