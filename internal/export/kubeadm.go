package export

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
)

// Versions of what is installed from elsewhere: those of upstream/*/go.mod.
const (
	kubernetesVersion = "v1.36.3"
	flannelVersion    = "v0.29.0"
)

// Stand-ins for what only a running cluster can say. They have the form of the real ones,
// for "kubeadm config validate", and open nothing.
const (
	noToken  = "000000.0000000000000000"
	noCAHash = "sha256:1111111111111111111111111111111111111111111111111111111111111111"
	noKey    = "2222222222222222222222222222222222222222222222222222222222222222"
)

// apiServerDir is where the API servers' own files are on a server.
const apiServerDir = "/etc/kubernetes/apiserver"

func kubeadmFiles(p Plan) ([]File, error) {
	s := newSite(p)
	files := []File{steps("kubeadm-steps.md", s)}
	if leases := leasesOf(s.Spec); len(leases) > 0 {
		files = append(files, file("leases.yaml", render("leases.yaml", leases)))
	}
	for _, n := range s.Spec.Spec.Nodes {
		files = append(files, below(n.Name, s.tree(n))...)
	}
	return files, nil
}

// lease is where a program elects its leader.
type lease struct{ Program, Namespace, Name string }

// leasesOf are those outside of the namespace in which upstream's own roles allow any.
func leasesOf(spec *cluster.Spec) []lease {
	var all []lease
	elections := spec.Elections()
	for _, program := range slices.Sorted(maps.Keys(elections)) {
		e := elections[program]
		if e.ResourceNamespace != cluster.DefaultElection(program).ResourceNamespace {
			all = append(all, lease{program, e.ResourceNamespace, e.ResourceName})
		}
	}
	return all
}

// apiServerFiles are those that an API server reads as kuorum's do. By another one, with
// a key, it encrypts secrets.
func (s site) apiServerFiles() []File {
	var files []File
	for _, f := range programOn(s.Spec, s.First(), "kube-apiserver").Files {
		for _, name := range []string{"admission.yaml", "audit.yaml"} {
			if strings.HasSuffix(f.Path, "/"+name) {
				files = append(files, file(apiServerDir[1:]+"/"+name, f.Data))
			}
		}
	}
	return files
}

// kubeadmConfig is the file that kubeadm reads on the machine.
func (m member) kubeadmConfig() []byte {
	switch {
	case m.Node.Role == cluster.RoleEtcd:
		return render("kubeadm-etcd.yaml", m)
	case m.Node.Name == m.First().Name:
		return render("kubeadm-init.yaml", m)
	}
	return render("kubeadm-join.yaml", m)
}

// Server tells whether the node runs the control plane.
func (m member) Server() bool { return m.Node.Role == cluster.RoleServer }

// Taints of the node.
func (m member) Taints() []cluster.Taint {
	var all []cluster.Taint
	for _, text := range m.Node.Taints {
		t, _ := cluster.ParseTaint(text) // Validate has seen to it
		all = append(all, t)
	}
	return all
}

// APINames are what clients call an API server, beside what kubeadm knows itself.
func (m member) APINames() []string {
	names := []string{m.Host, m.EndpointHost()}
	return slices.Compact(slices.DeleteFunc(names, func(name string) bool { return name == "" }))
}

// Founders are the first members of etcd, as each of them is told.
func (m member) Founders() string { return component.Founders(m.Spec).Members }

// Flags are those by which kuorum runs a program and that mean the same under kubeadm:
// kubeadm or the file itself says the others.
func (m member) Flags(program string) []flag {
	same := map[string][]string{
		"etcd":                        {"heartbeat-interval", "election-timeout", "quota-backend-bytes", "feature-gates"},
		"kube-apiserver":              {"audit-log-maxage", "audit-log-maxsize", "audit-log-maxbackup", "goaway-chance", "profiling", "tls-min-version", "feature-gates", "enable-admission-plugins", "default-*-toleration-seconds"},
		cluster.ControllerManagerName: {"node-cidr-mask-size", "node-monitor-*", "kube-api-qps", "kube-api-burst", "profiling", "tls-min-version", "leader-elect-*", "feature-gates"},
		cluster.SchedulerName:         {"profiling", "tls-min-version", "leader-elect-*", "feature-gates"},
		"kubelet":                     {"node-ip", "node-labels"},
	}[program]
	n := m.Node
	if program == "etcd" {
		n = m.EtcdNodes()[0]
	}
	var flags []flag
	for _, f := range flagsOf(programOn(m.Spec, n, program)) {
		matches := func(pattern string) bool { ok, _ := path.Match(pattern, f.Name); return ok }
		if f.Value != "" && slices.ContainsFunc(same, matches) {
			flags = append(flags, f)
		}
	}
	return flags
}

// Registration is what kubeadm tells the kubelet.
func (m member) Registration() string { return string(render("kubeadm-registration.yaml", m)) }

// flag is --NAME=VALUE.
type flag struct{ Name, Value string }

// String is the flag as kubeadm's files have it.
func (f flag) String() string { return fmt.Sprintf("{name: %s, value: %q}", f.Name, f.Value) }

func flagsOf(c component.Component) []flag {
	var flags []flag
	for _, arg := range c.Args {
		name, value, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		flags = append(flags, flag{name, value})
	}
	return flags
}

// programOn is a program as kuorum would run it on a node, which has it.
func programOn(spec *cluster.Spec, n cluster.Node, name string) component.Component {
	all := component.For(component.Machine{Spec: spec, Node: n, Initial: component.Founders(spec)})
	return all[slices.IndexFunc(all, func(c component.Component) bool { return c.Name == name })]
}
