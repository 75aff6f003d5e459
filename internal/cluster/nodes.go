package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
)

const (
	nodesPath     = "spec.nodes"
	etcdNodesPath = "spec.etcdNodes"
)

// Role says what a machine is for.
type Role string

// The roles. A server runs the control plane and pods, and etcd unless the
// cluster has etcd nodes; a worker runs pods only; an etcd node runs etcd only, a
// balancer HAProxy and keepalived, and both are no nodes of Kubernetes.
const (
	RoleServer   Role = "server"
	RoleWorker   Role = "worker"
	RoleEtcd     Role = "etcd"
	RoleBalancer Role = "balancer"
)

// Roles lists them all.
func Roles() []Role { return []Role{RoleServer, RoleWorker, RoleEtcd, RoleBalancer} }

// Noun is what a node of that role is called in a sentence: "a server".
func (r Role) Noun() string {
	if r == RoleEtcd {
		return "an " + r.Word()
	}
	return "a " + r.Word()
}

// Word is Noun without its article: "server".
func (r Role) Word() string {
	if r == RoleEtcd {
		return "etcd node"
	}
	return string(r)
}

// RunsPods tells whether nodes of that role are nodes of Kubernetes: they have a
// container runtime and a kubelet.
func (r Role) RunsPods() bool { return r == RoleServer || r == RoleWorker }

// MayVote tells whether nodes of that role may have an etcd member: they know of etcd,
// and what they say of it is believed.
func (r Role) MayVote() bool { return r == RoleServer || r == RoleEtcd }

// Groups in the certificates of agents; a worker's has none of them. A role must not come from a name alone, which may be given to another node.
const (
	GroupServers   = "kuorum:servers"
	GroupEtcd      = "kuorum:etcd"
	GroupBalancers = "kuorum:balancers"
)

// GroupsMayVote is Role.MayVote for the agent that has a certificate with these groups.
func GroupsMayVote(groups []string) bool {
	return slices.Contains(groups, GroupServers) || slices.Contains(groups, GroupEtcd)
}

func (v *validator) counts() {
	b := &v.spec.Spec
	const serversPath, etcdPath, workersPath = "spec.servers", etcdNodesPath, "spec.workers"
	if len(b.Nodes) > 0 {
		if b.Servers != 0 || b.EtcdNodes != 0 || b.Workers != 0 {
			v.clash([]string{nodesPath, serversPath, etcdPath, workersPath},
				"given together with servers, etcdNodes or workers: list the nodes or count them, not both")
		}
		return
	}
	v.between(serversPath, b.Servers, 1, maxServers)
	v.between(etcdPath, b.EtcdNodes, 0, maxServers)
	others := min(max(b.Servers, 0), maxServers) + min(max(b.EtcdNodes, 0), maxServers)
	if b.Workers < 0 || b.Workers > maxNodes-others {
		v.refuse(workersPath, "%d is not possible: a cluster has at most %d nodes of all roles together", b.Workers, maxNodes)
	}
}

func (v *validator) nodes() {
	nodes := v.spec.Spec.Nodes
	if len(nodes) > maxNodes {
		v.refuse(nodesPath, "%d nodes are too many: a cluster has at most %d", len(nodes), maxNodes)
		return
	}
	names := map[string]string{}
	for i, n := range nodes {
		path := item(nodesPath, i)
		v.name(path+".name", n.Name)
		if first, taken := names[n.Name]; taken && n.Name != "" {
			v.refuse(path+".name", "%s is the name of %s already", quote(n.Name), first)
		} else {
			names[n.Name] = path
		}
		v.role(path+".role", n.Role)
		v.placement(path, n)
	}
	v.addresses()
	v.roles()
}

// roles checks how many nodes have which. Nodes with an unknown role are found
// for themselves, and may have been meant as servers.
func (v *validator) roles() {
	s := v.spec
	voters, what := len(s.EtcdNodes()), "servers"
	if s.EtcdApart() {
		what = "etcd nodes"
	}
	known := len(s.Workers()) + len(s.withRole(RoleEtcd)) + len(s.Balancers())
	switch {
	case len(s.Spec.Nodes) > 0 && known == len(s.Spec.Nodes):
		v.refuse(nodesPath, "no server among them: at least one node needs \"role: server\"")
	case voters > maxServers:
		v.refuse(nodesPath, "%d %s are too many: every write waits for more than half of them; use at most %d", voters, what, maxServers)
	}
}

func (v *validator) role(path string, role Role) {
	if role == "" {
		v.refuse(path, "missing: a node is a %s, a %s, a %s, or for %s only", RoleServer, RoleWorker, RoleBalancer, RoleEtcd)
		return
	}
	var known []string
	for _, r := range Roles() {
		known = append(known, string(r))
	}
	v.oneOf(path, string(role), known...)
}

// addresses checks those of the nodes, if their network is one.
func (v *validator) addresses() {
	const networkPath = "spec.network.nodes"
	network, wrong := ipv4Range(v.spec.Spec.Network.Nodes)
	if wrong != "" {
		return
	}
	taken := map[netip.Addr]string{}
	for i, n := range v.spec.Spec.Nodes {
		path := item(nodesPath, i) + ".address"
		if n.Address == "" {
			v.clash([]string{path, networkPath}, "no address of %s is left for this node: use a larger network", network)
			continue
		}
		a, wrong := ipv4Addr(n.Address)
		if wrong != "" {
			v.refuse(path, "%s", wrong)
			continue
		}
		if first, ok := taken[a]; ok {
			v.refuse(path, "%s is the address of %s already", a, first)
			continue
		}
		taken[a] = item(nodesPath, i)
		if wrong := notForNode(a, network); wrong != "" && a != switchAddress(network) {
			v.clash([]string{path, networkPath}, "%s %s", a, wrong)
		}
	}
	v.moves(taken)
}

// moves checks earlier addresses: while one counts, nobody else may be there,
// or the two would be taken for each other.
func (v *validator) moves(taken map[netip.Addr]string) {
	for i, n := range v.spec.Spec.Nodes {
		path := item(nodesPath, i) + ".moved"
		if n.Moved.Times < 0 || n.Moved.Times == 0 && len(n.Moved.From) > 0 {
			v.refuse(path+".times", "%d is not possible: it counts the changes of the node's address", n.Moved.Times)
		}
		for j, text := range n.Moved.From {
			at := item(path+".from", j)
			a, wrong := ipv4Addr(text)
			if wrong != "" {
				v.refuse(at, "%s", wrong)
				continue
			}
			if other, ok := taken[a]; ok {
				v.refuse(at, "%s is still looked for at %s, the address of %s now: move it after that, or by way of a free address", n.Name, a, other)
				continue
			}
			taken[a] = item(nodesPath, i)
		}
	}
}

// OnSwitch is the node that has the address of the switch in a lab, and whether there is one: on
// networks of one's own it is an address as any other.
func (s *Spec) OnSwitch() (Node, bool) {
	network, wrong := ipv4Range(s.Spec.Network.Nodes)
	for _, n := range s.Spec.Nodes {
		if wrong == "" && n.Address == switchAddress(network).String() {
			return n, true
		}
	}
	return Node{}, false
}

func switchAddress(network netip.Prefix) netip.Addr { return hostAddr(network, switchHost) }

// RegistryRelay is the address with a port where machines of a lab get their images: the host fetches them. Empty: they get
// none.
func (s *Spec) RegistryRelay() string {
	network, wrong := ipv4Range(s.Spec.Network.Nodes)
	if wrong != "" || s.Spec.Lab.Offline {
		return ""
	}
	return netip.AddrPortFrom(switchAddress(network), relayPort).String()
}

const relayPort = 5050

// notForNode says why an address of the network is not given to anybody.
func notForNode(a netip.Addr, network netip.Prefix) string {
	switch {
	case !network.Contains(a):
		return "is not in " + network.String() + ", the network of the nodes"
	case a == network.Addr():
		return "is the address of the network itself"
	case a == hostAddr(network, uint32(size(network)-1)):
		return "is the broadcast address of the network"
	case a == switchAddress(network):
		return "is reserved for the switch of the lab"
	}
	return ""
}

// ZoneLabel is by what Kubernetes knows the failure domain of a node.
const ZoneLabel = "topology.kubernetes.io/zone"

// Domain is the failure domain of a node, from its zone or the label for it; empty
// where nobody has said.
func (n Node) Domain() string { return cmp.Or(n.Zone, n.Labels[ZoneLabel]) }

// AllLabels are those that the node registers with Kubernetes.
func (n Node) AllLabels() map[string]string {
	if n.Zone == "" {
		return n.Labels
	}
	all := map[string]string{ZoneLabel: n.Zone}
	maps.Copy(all, n.Labels)
	return all
}

// TakesPods tells whether pods that tolerate nothing can run on the node.
func (n Node) TakesPods() bool {
	return n.Role.RunsPods() && !slices.ContainsFunc(n.Taints, func(text string) bool {
		t, _ := ParseTaint(text) // Validate has seen to it
		return t.Effect != "PreferNoSchedule"
	})
}

// placement checks where a node is and which pods it takes.
func (v *validator) placement(path string, n Node) {
	if wrong := content.IsLabelValue(n.Zone); len(wrong) > 0 {
		v.refuse(path+".zone", "%s is not the name of a zone: %s", quote(n.Zone), strings.Join(wrong, "; "))
	}
	if n.Role == RoleEtcd || n.Role == RoleBalancer {
		for _, f := range []struct {
			name  string
			given bool
		}{{"labels", len(n.Labels) > 0}, {"taints", len(n.Taints) > 0}} {
			if f.given {
				v.refuse(path+"."+f.name, "%s is no node of Kubernetes, which %s are for: leave them out", n.Role.Noun(), f.name)
			}
		}
		return
	}
	v.labels(path+".labels", n.Labels)
	if other, both := n.Labels[ZoneLabel]; both && n.Zone != "" && other != n.Zone {
		v.clash([]string{path + ".zone", child(path+".labels", ZoneLabel)}, "%s is not %s, which the label %s says", quote(n.Zone), quote(other), ZoneLabel)
	}
	seen := map[Taint]bool{}
	for i, text := range n.Taints {
		t, wrong := ParseTaint(text)
		same := Taint{Key: t.Key, Effect: t.Effect}
		if wrong == "" && seen[same] {
			wrong = fmt.Sprintf("%s has %s twice", same.Key, same.Effect)
		}
		if wrong != "" {
			v.refuse(item(path+".taints", i), "%s", wrong)
		}
		seen[same] = true
	}
}

// Taint keeps pods that do not tolerate it off a node.
type Taint struct{ Key, Value, Effect string }

// ControlPlaneTaint is kubeadm's for servers that take no pods of users.
const ControlPlaneTaint = "node-role.kubernetes.io/control-plane:NoSchedule"

// ParseTaint reads KEY=VALUE:EFFECT, in which =VALUE may be missing; otherwise it says
// what is wrong with the text.
func ParseTaint(text string) (Taint, string) {
	rest, effect, found := strings.Cut(text, ":")
	if !found {
		return Taint{}, quote(text) + " is not a taint such as dedicated=database:NoSchedule"
	}
	key, value, _ := strings.Cut(rest, "=")
	effects := []string{"NoSchedule", "PreferNoSchedule", "NoExecute"}
	switch wrong := append(content.IsLabelKey(key), content.IsLabelValue(value)...); {
	case len(wrong) > 0:
		return Taint{}, fmt.Sprintf("%s is not a taint: %s", quote(text), strings.Join(wrong, "; "))
	case !slices.Contains(effects, effect):
		return Taint{}, fmt.Sprintf("%s is not one of %s%s", quote(effect), strings.Join(effects, ", "), didYouMean(effect, effects))
	}
	return Taint{Key: key, Value: value, Effect: effect}, ""
}

func (v *validator) labels(path string, labels map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		at := child(path, key)
		if wrong := content.IsLabelKey(key); len(wrong) > 0 {
			v.refuse(at, "not a label: %s", strings.Join(wrong, "; "))
			continue
		}
		if !mayLabel(key) {
			v.refuse(at, "reserved by Kubernetes, a node may not give it to itself: use a prefix of your own, or kubectl label once the cluster is up")
		}
		if wrong := content.IsLabelValue(labels[key]); len(wrong) > 0 {
			v.refuse(at, "%s is not the value of a label: %s", quote(labels[key]), strings.Join(wrong, "; "))
		}
	}
}

// mayLabel is whether a kubelet may give its own node the label. Under
// kubernetes.io and k8s.io that is only a short list, kept by the kubelet's
// --node-labels and the NodeRestriction admission plugin: a node that is broken
// into must not attract the pods of others (KEP-279). What the kubelet finds
// out for itself (arch, os, hostname) and the deprecated labels are left out.
func mayLabel(key string) bool {
	switch key {
	case "topology.kubernetes.io/region", "topology.kubernetes.io/zone":
		return true
	}
	prefix, _, hasPrefix := strings.Cut(key, "/")
	if !hasPrefix || within(prefix, "kubelet.kubernetes.io") || within(prefix, "node.kubernetes.io") {
		return true
	}
	return !within(prefix, "kubernetes.io") && !within(prefix, "k8s.io")
}

// within is whether a domain is, or lies below, another.
func within(domain, other string) bool {
	return domain == other || strings.HasSuffix(domain, "."+other)
}
