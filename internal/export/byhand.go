package export

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/yamljson"
)

const (
	// programsDir is where the units expect the programs: below bin, and images.
	programsDir = component.VarDir + "/programs"
	// kuorumPath is our own program, by which each node of Kubernetes balances.
	kuorumPath = "/usr/local/bin/kuorum"
)

// handmade is a cluster whose programs systemd runs, as kuorum's agents would. Its
// methods are for the templates.
type handmade struct {
	*cluster.Spec
	Identities []identity
	nodes      []handmadeNode
}

// handmadeNode is a node and what it runs, in the order in which people read it.
type handmadeNode struct {
	cluster.Node
	programs []component.Component
}

func byHandFiles(p Plan) ([]File, error) {
	ids, err := identities(p.Spec)
	if err != nil {
		return nil, err
	}
	h := handmade{Spec: p.Spec, Identities: ids}
	for _, n := range p.Spec.Spec.Nodes {
		h.nodes = append(h.nodes, handmadeNode{n, programsOf(p.Spec, n)})
	}
	files := []File{
		steps("by-hand-steps.md", h),
		{"certificates.sh", render("certificates.sh", h), 0o755},
		file("pod-network.conflist", podNetwork(p.Spec)),
		file("roles.yaml", slices.Concat(roles(), render("leases.yaml", leasesOf(p.Spec)))),
	}
	for i, n := range h.nodes {
		own := slices.Concat(n.units(p.Spec), below(strings.TrimPrefix(component.EtcDir, "/"), ids[i].configs))
		files = append(files, below(n.Name, own)...)
	}
	return files, nil
}

// programsOf are those that kuorum runs on a node, with the same flags but for one: its
// agents write down where the API servers are, and without them they must do so
// themselves. CoreDNS may be upstream's own build.
func programsOf(spec *cluster.Spec, n cluster.Node) []component.Component {
	all := component.For(component.Machine{
		Spec: spec, Node: n, Bundle: programsDir, Kuorum: kuorumPath, LowerOOM: true, Initial: component.Founders(spec), Link: anyInterface,
	})
	for i := range all {
		all[i].Args = slices.DeleteFunc(all[i].Args, func(arg string) bool { return arg == "--endpoint-reconciler-type=none" })
		for j, f := range all[i].Files {
			all[i].Files[j].Data = bytes.Replace(f.Data, []byte(component.DNSDepth), nil, 1)
		}
	}
	return all
}

// units are what systemd and the programs read.
func (n handmadeNode) units(spec *cluster.Spec) []File {
	var files []File
	for _, c := range n.programs {
		files = append(files, file("etc/systemd/system/"+c.Name+".service", render("unit.service", unit{c, spec, n.Node})))
		for _, f := range c.Files {
			files = append(files, File{strings.TrimPrefix(f.Path, "/"), f.Data, f.Mode})
		}
	}
	if n.Role.RunsPods() {
		files = append(files, file("etc/sysctl.d/90-kuorum.conf", []byte("# Packets of pods pass from one interface to another.\nnet.ipv4.ip_forward = 1\n")))
	}
	return files
}

// Words that stand in the pod network's file for what flannel finds out.
const (
	noSubnet = "SUBNET"
	noMTU    = "MTU"
)

// podNetwork is what the agent gives to the CNI plugins of a node, once flannel has its
// range of addresses.
func podNetwork(spec *cluster.Spec) []byte {
	anywhere := netip.MustParsePrefix("0.0.0.0/32")
	text := string(component.CNI([]netip.Prefix{anywhere}, 0, spec.Spec.Network.LoadBalancers.Addresses...))
	gate := fmt.Sprintf(`"type": %q`, component.PolicyPlugin) // needs kuorum's agent
	// No agent clears the records of addresses at boot, and those that a power cut has left empty would stay taken.
	const untilBoot = `"type": "host-local", "dataDir": "/run/cni/networks"`
	return []byte(strings.NewReplacer(gate, untilBoot, anywhere.String(), noSubnet, `"mtu": 0`, `"mtu": `+noMTU).Replace(text))
}

// Machines are the nodes, with what they run.
func (h handmade) Machines() []handmadeNode { return h.nodes }

// Names are those of the node's programs, and of their units.
func (n handmadeNode) Names() []string {
	var names []string
	for _, c := range n.programs {
		names = append(names, c.Name)
	}
	return names
}

// Quorum is how many members of etcd must be there.
func (h handmade) Quorum() int { return cluster.Quorum(len(h.EtcdNodes())) }

// Days is how long certificates live, in whole days.
func (h handmade) Days() int {
	return int((time.Duration(h.Spec.Spec.Certificates.Life) + day - 1) / day)
}

// roles are what kuorum's agents allow to parts that upstream's own roles do not cover, and what they forbid to nodes.
func roles() []byte {
	text := []byte("# Parts that upstream's own roles do not cover, and what nodes may not do.\n")
	for _, o := range slices.Concat(component.SystemObjects(), component.AdmissionObjects()) {
		object, err := yamljson.Marshal(json.RawMessage(o.Body))
		if err != nil {
			panic(fmt.Sprintf("%s is no object: %v", o.Path, err)) // component's tests have seen to it
		}
		text = slices.Concat(text, []byte("---\n"), object)
	}
	return text
}
