package review

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kuorum/internal/cluster"
)

// Change is one difference between two files.
type Change struct {
	Field string `json:"field"` // nodes by their names: spec.nodes.cp1.address
	From  string `json:"from"`  // empty: not there
	To    string `json:"to"`
	// How a cluster that runs gets there; empty: not at all, the files are Apart.
	How string `json:"how"`
}

// Apart says why two files cannot be one cluster at two times; empty: they can. Its name
// stays for its life, and so do its data and keys, which somebody must hand on.
func Apart(a, b *cluster.Spec) string {
	switch {
	case a.Metadata.Name != b.Metadata.Name:
		return "their names differ"
	case !meet(a.Servers(), b.Servers()):
		return "they have no server in common"
	case !meet(a.EtcdNodes(), b.EtcdNodes()):
		return "they have no member of etcd in common"
	}
	return ""
}

// meet tells whether a node is in both lists, or whether there is none in either: etcd may be
// somebody else's.
func meet(a, b []cluster.Node) bool {
	return len(a)+len(b) == 0 || slices.ContainsFunc(a, func(n cluster.Node) bool {
		return slices.ContainsFunc(b, func(other cluster.Node) bool { return other.Name == n.Name })
	})
}

// Diff lists what differs between two files with their defaults, in the order of the
// fields' names.
func Diff(a, b *cluster.Spec) ([]Change, error) {
	from, err := flat(a, b)
	if err != nil {
		return nil, err
	}
	to, err := flat(b, a)
	if err != nil {
		return nil, err
	}
	changes := []Change{}
	for field, value := range from {
		if now, both := to[field]; !both || now != value {
			changes = append(changes, Change{Field: field, From: value, To: to[field], How: how(field, a, b)})
		}
	}
	for field, value := range to {
		if _, both := from[field]; !both {
			changes = append(changes, Change{Field: field, To: value, How: how(field, a, b)})
		}
	}
	slices.SortFunc(changes, func(x, y Change) int { return cmp.Compare(x.Field, y.Field) })
	return changes, nil
}

const nodes = "spec.nodes."

const asItWas = "a new cluster: this stays as it was made"

// how a change is made while the cluster runs.
func how(field string, a, b *cluster.Spec) string {
	if Apart(a, b) != "" {
		return ""
	}
	rest, ofNode := strings.CutPrefix(field, nodes)
	if ofNode {
		name, property, _ := strings.Cut(rest, ".")
		return howNode(name, property, a, b)
	}
	switch {
	case strings.HasPrefix(field, "spec.etcd.heartbeat"), strings.HasPrefix(field, "spec.etcd.electionTimeout"):
		return fmt.Sprintf("kuorum etcd timers --heartbeat %v --election-timeout %v", b.Spec.Etcd.Heartbeat, b.Spec.Etcd.ElectionTimeout)
	case strings.HasPrefix(field, "spec.accepts."):
		return "nothing: only reviews look at it"
	case strings.HasPrefix(field, "spec.lab."):
		return "nothing: the host of the lab decides"
	}
	return asItWas
}

func howNode(name, property string, a, b *cluster.Spec) string {
	old, before := a.Node(name)
	node, after := b.Node(name)
	label := "kuorum kubectl label node " + name
	switch {
	case !before:
		joins := node
		joins.Address = ""                       // that of b may be another node's in a
		if _, err := a.With(joins); err != nil { // etcd stays where it is, and balancers come with their endpoint
			return asItWas
		}
		return join(node)
	case !after:
		others := func(n cluster.Node) bool { return n.Role == old.Role }
		if _, err := a.Without(name); err != nil || !old.Role.RunsPods() && !slices.ContainsFunc(b.Spec.Nodes, others) {
			return asItWas // etcd, and balancers, stay where they are
		}
		return "kuorum node remove " + name
	case property == "address":
		return moves(a, b)
	case property == "zone" && node.Role.RunsPods() && old.Zone == "": // kubelet would put another one back when it starts
		return label + " " + cluster.ZoneLabel + "=" + node.Zone + " --overwrite"
	case strings.HasPrefix(property, "labels."):
		key := strings.TrimPrefix(property, "labels.")
		if old.Labels[key] != "" && slices.Contains(kubeletsLabels(), key) {
			break
		}
		if value, stays := node.Labels[key]; stays {
			return label + " " + key + "=" + value + " --overwrite"
		}
		return label + " " + key + "-"
	case property == "taints":
		return "kuorum kubectl taint node " + name + retaint(old.Taints, node.Taints)
	}
	return "kuorum node remove " + name + ", then " + join(node)
}

// join is how a machine becomes that node. A join brings no labels and taints along.
func join(n cluster.Node) string {
	how := fmt.Sprintf("kuorum token create --role %s, and on the machine the line that it prints, with --name %s", n.Role, n.Name)
	if n.Zone != "" {
		how += " --zone " + n.Zone
	}
	if len(n.Taints) > 0 {
		how += ", then kuorum kubectl taint node " + n.Name + retaint(nil, n.Taints)
	}
	var labels []string
	for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
		labels = append(labels, key+"="+n.Labels[key])
	}
	if labels != nil {
		how += ", then kuorum kubectl label node " + n.Name + " " + strings.Join(labels, " ")
	}
	return how
}

// kubeletsLabels are those that kubelet, when it starts, puts back to what it was told when its node joined.
func kubeletsLabels() []string {
	return []string{cluster.ZoneLabel, "topology.kubernetes.io/region", "node.kubernetes.io/instance-type"}
}

// moves are the commands that bring all nodes to their addresses. No node can go where another still is: it has
// to wait, and of those that wait for each other one makes way first.
func moves(a, b *cluster.Spec) string {
	var left []cluster.Node
	at := map[string]string{} // names by addresses
	for _, n := range b.Spec.Nodes {
		if old, both := a.Node(n.Name); both && old.Address != n.Address {
			left = append(left, n)
			at[old.Address] = n.Name
		}
	}
	var commands []string
	for len(left) > 0 {
		var waiting []cluster.Node
		order, came := "", map[string]bool{}
		for _, n := range left {
			if at[n.Address] != "" {
				waiting = append(waiting, n)
				continue
			}
			order = fmt.Sprintf("%s %s=%s", order, n.Name, n.Address)
			came[n.Name] = true
		}
		if order == "" {
			order = fmt.Sprintf(" %s=A-FREE-ADDRESS", left[0].Name)
			came[left[0].Name] = true
		}
		maps.DeleteFunc(at, func(_, name string) bool { return came[name] })
		commands, left = append(commands, "kuorum node address"+order), waiting
	}
	return strings.Join(commands, " && ")
}

// retaint are the taints that are new, and those that go.
func retaint(from, to []string) string {
	var words []string
	for _, text := range to {
		if !slices.Contains(from, text) {
			words = append(words, text)
		}
	}
	for _, text := range from {
		old, _ := cluster.ParseTaint(text) // Validate has seen to it
		stays := func(text string) bool {
			t, _ := cluster.ParseTaint(text)
			return t.Key == old.Key && t.Effect == old.Effect
		}
		if !slices.ContainsFunc(to, stays) {
			words = append(words, old.Key+":"+old.Effect+"-")
		}
	}
	return " " + strings.Join(words, " ") + " --overwrite"
}

// flat are the fields of a file by their paths. A node that the other file does not have
// is one field.
func flat(s, other *cluster.Spec) (map[string]string, error) {
	fields, shared := map[string]string{}, *s
	shared.Spec.Nodes = nil
	for _, n := range s.Spec.Nodes {
		n.Moved = cluster.Move{} // kuorum's own note of what the address was
		if _, both := other.Node(n.Name); both {
			if len(n.Taints) > 0 { // in whatever order
				fields[nodes+n.Name+".taints"] = strings.Join(slices.Sorted(slices.Values(n.Taints)), " ")
				n.Taints = nil
			}
			shared.Spec.Nodes = append(shared.Spec.Nodes, n)
			continue
		}
		fields[nodes+n.Name] = strings.TrimSpace(fmt.Sprintf("%s at %s %s", n.Role, n.Address, n.Zone))
	}
	data, err := json.Marshal(shared)
	if err != nil {
		return nil, fmt.Errorf("cannot compare the files: %w", err)
	}
	var tree any
	if err := json.Unmarshal(data, &tree); err != nil {
		return nil, fmt.Errorf("cannot compare the files: %w", err)
	}
	flatten(fields, "", tree)
	return fields, nil
}

// flatten adds what is below path. Items of lists are called by their names if they have
// some, else by their numbers.
func flatten(fields map[string]string, path string, value any) {
	switch v := value.(type) {
	case map[string]any:
		for key, inner := range v {
			flatten(fields, strings.TrimPrefix(path+"."+key, "."), inner)
		}
	case []any:
		for i, inner := range v {
			name := fmt.Sprint(i)
			if item, ok := inner.(map[string]any); ok && item["name"] != nil {
				name = fmt.Sprint(item["name"])
				delete(item, "name")
			}
			flatten(fields, path+"."+name, inner)
		}
	default:
		fields[path] = fmt.Sprint(v)
	}
}
