package component

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
)

var update = flag.Bool("update", false, "write the golden files anew")

func testMachine(t *testing.T, name string) Machine {
	t.Helper()
	return machineOf(t, 0, name)
}

// machineOf is a machine of a cluster with that many etcd nodes.
func machineOf(t *testing.T, etcdNodes int, name string) Machine {
	t.Helper()
	spec, err := cluster.NewApart("demo", etcdNodes, 3, 1)
	if err != nil {
		t.Fatal(err)
	}
	node, ok := spec.Node(name)
	if !ok {
		t.Fatalf("no node %s", name)
	}
	return Machine{Spec: spec, Node: node, Bundle: "/bundle", Kuorum: "/usr/local/bin/kuorum", LowerOOM: true, Initial: Founders(spec)}
}

// find returns the component of that name.
func find(t *testing.T, m Machine, name string) Component {
	t.Helper()
	list := For(m)
	i := slices.IndexFunc(list, func(c Component) bool { return c.Name == name })
	if i < 0 {
		t.Fatalf("%s has no %s", m.Node.Name, name)
	}
	return list[i]
}

func render(list []Component, m Machine) string {
	var out strings.Builder
	for _, c := range list {
		fmt.Fprintf(&out, "=== %s\npath %s\nafter %v\nstop %s\nenv %v\n", c.Name, c.Path, c.After, c.StopTimeout, c.Environ(m))
		for _, a := range c.Args {
			fmt.Fprintf(&out, "  %s\n", a)
		}
		for _, d := range c.Dirs {
			fmt.Fprintf(&out, "dir %s\n", d)
		}
		for _, f := range c.Files {
			fmt.Fprintf(&out, "--- %s %o\n%s", f.Path, f.Mode, f.Data)
		}
		out.WriteString("\n")
	}
	return out.String()
}

// TestGolden shows in a review what a change does to the programs' flags and
// files. What must never change is in the security tests.
func TestGolden(t *testing.T) {
	machines := map[string]Machine{"cp1": testMachine(t, "cp1"), "w1": testMachine(t, "w1"), "lb1": balancerMachine(t, "lb1")}
	for name, m := range machines {
		got := render(For(m), m)
		file := filepath.Join("testdata", name+".golden")
		if *update {
			if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(string(want), got); diff != "" {
			t.Errorf("%s (-want +got), go test -update accepts it:\n%s", file, diff)
		}
	}
}

const dualStack = `  --service-cluster-ip-range=10.96.0.0/16,fd00:10:96::/112
  --cluster-cidr=10.244.0.0/16,fd00:10:244::/56
  --node-cidr-mask-size-ipv4=24
  --service-cluster-ip-range=10.96.0.0/16,fd00:10:96::/112
  --node-ip=198.18.0.11,2001:2::c612:b
clusterCIDR: 10.244.0.0/16,fd00:10:244::/56
nodePortAddresses: [198.18.0.11/32, "2001:2::c612:b/128"]
  --public-ipv6=2001:2::c612:b
{"Network": "10.244.0.0/16", "EnableIPv6": true, "IPv6Network": "fd00:10:244::/56", "EnableNFTables": true, "Backend": {"Type": "vxlan", "VNI": 1, "Port": 8472, "MTU": 1480}}
`

// TestDualStack: what programs are told of IPv6. A machine without an address of its own has pods with IPv4 only.
func TestDualStack(t *testing.T) {
	m := testMachine(t, "cp1")
	told := func() string {
		var lines strings.Builder
		before := render(For(testMachine(t, "cp1")), m)
		for line := range strings.Lines(render(For(m), m)) {
			if !strings.Contains(before, line) {
				lines.WriteString(line)
			}
		}
		return lines.String()
	}
	m.Spec.Spec.Network.IPv6 = cluster.IPv6{Pods: "fd00:10:244::/56", Services: "fd00:10:96::/112"}
	if got := told(); strings.Contains(got, "--node-ip") || strings.Contains(got, "EnableIPv6") {
		t.Errorf("without an address of IPv6 the programs are told\n%s", got)
	}
	m.IPv6 = "2001:2::c612:b"
	if diff := cmp.Diff(dualStack, told()); diff != "" {
		t.Errorf("the programs are told (-want +got):\n%s", diff)
	}
}

// balancerMachine is one of two in front of three servers.
func balancerMachine(t *testing.T, name string) Machine {
	t.Helper()
	spec, err := cluster.Parse("cluster.yaml", []byte("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: demo}\nspec:\n  servers: 3\n  endpoint: {type: haproxy}\n"))
	if err != nil {
		t.Fatal(err)
	}
	m := testMachine(t, "w1")
	m.Spec, m.Link = spec, "eth0"
	m.Node, _ = spec.Node(name)
	return m
}

// TestBalancersFollowServers: what changes with them, or with the authorities, is read
// again by programs that go on; who has the address, and on which link, too.
func TestBalancersFollowServers(t *testing.T) {
	m := balancerMachine(t, "lb1")
	before := For(m)
	if len(before) != 2 || before[0].Name != "haproxy" || before[1].Name != "keepalived" {
		t.Fatalf("it runs %+v", before)
	}
	grown, err := m.Spec.With(cluster.Node{Name: "cp4", Role: cluster.RoleServer})
	if err != nil {
		t.Fatal(err)
	}
	alone, err := m.Spec.Without("lb2")
	if err != nil {
		t.Fatal(err)
	}
	for what, c := range map[string]struct {
		change func(*Machine)
		loaded []bool // whether haproxy, keepalived read their files again
	}{
		"nothing":       {func(*Machine) {}, []bool{false, false}},
		"a server":      {func(m *Machine) { m.Spec = grown }, []bool{true, false}},
		"an authority":  {func(m *Machine) { m.Trust = map[string][]string{clusterCA: {"a", "b"}} }, []bool{true, false}},
		"the last peer": {func(m *Machine) { m.Spec = alone }, []bool{false, true}},
	} {
		now := m
		c.change(&now)
		for i, after := range For(now) {
			if after.Digest() != before[i].Digest() {
				t.Errorf("%s: %s would be restarted", what, after.Name)
			}
			if got := after.Loaded() != before[i].Loaded(); got != c.loaded[i] {
				t.Errorf("%s: %s reads its files again: %v", what, after.Name, got)
			}
		}
	}
}

func TestRoles(t *testing.T) {
	serverOnly := []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"}
	names := func(m Machine) (list []string) {
		for _, c := range For(m) {
			list = append(list, c.Name)
		}
		return list
	}
	server, worker := names(testMachine(t, "cp2")), names(testMachine(t, "w1"))
	for _, name := range serverOnly {
		if !slices.Contains(server, name) || slices.Contains(worker, name) {
			t.Errorf("%s must be on servers only: server %v, worker %v", name, server, worker)
		}
	}
	for _, name := range worker {
		if !slices.Contains(server, name) {
			t.Errorf("%s is on the worker only", name)
		}
	}
}

// TestStartOrder walks After: every name exists and there is no circle.
func TestStartOrder(t *testing.T) {
	for _, name := range []string{"cp1", "w1"} {
		started, list := map[string]bool{}, For(testMachine(t, name))
		for range list {
			for _, c := range list {
				if !slices.ContainsFunc(c.After, func(a string) bool { return !started[a] }) {
					started[c.Name] = true
				}
			}
		}
		for _, c := range list {
			if !started[c.Name] {
				t.Errorf("%s: %s can never start after %v", name, c.Name, c.After)
			}
			if !filepath.IsAbs(c.Path) || c.Ready == nil || c.StopTimeout <= 0 {
				t.Errorf("%s: %s lacks an absolute path, a probe or a stop timeout", name, c.Name)
			}
		}
		if len(started) != len(list) {
			t.Errorf("%s: two components share a name", name)
		}
	}
}

func TestDigestChangesWithEveryInput(t *testing.T) {
	base := func() Component {
		return Component{
			Path: "/bin/a", Args: []string{"x", "y"}, Env: []string{"K=V"},
			Files: []File{{Path: "/f", Data: []byte("data"), Mode: 0o600}},
		}
	}
	changes := map[string]func(*Component){
		"nothing":       func(*Component) {},
		"path":          func(c *Component) { c.Path = "/bin/b" },
		"argument":      func(c *Component) { c.Args[1] = "z" },
		"arguments cut": func(c *Component) { c.Args = []string{"x y"} },
		"environment":   func(c *Component) { c.Env = nil },
		"file's path":   func(c *Component) { c.Files[0].Path = "/g" },
		"file's data":   func(c *Component) { c.Files[0].Data = []byte("Data") },
		"file's mode":   func(c *Component) { c.Files[0].Mode = fs.FileMode(0o644) },
		"file more":     func(c *Component) { c.Files = append(c.Files, File{Path: "/g"}) },
	}
	seen := map[string]string{}
	for name, change := range changes {
		c := base()
		change(&c)
		if other, ok := seen[c.Digest()]; ok {
			t.Errorf("%q and %q have the same digest", name, other)
		}
		seen[c.Digest()] = name
		if again := base(); name == "nothing" && again.Digest() != c.Digest() {
			t.Error("the digest of the same component differs")
		}
	}
}

// What a program reads again by itself is no reason to restart it; that it
// begins or ends to do so is.
func TestDigestLeavesOutWhatIsReread(t *testing.T) {
	c := func(data string, reread bool) Component {
		return Component{Path: "/bin/a", Files: []File{{Path: "/f", Data: []byte(data), Mode: 0o600, Reread: reread}}}
	}
	if c("one", true).Digest() != c("two", true).Digest() {
		t.Error("the digest depends on a file that is read again")
	}
	if c("one", true).Digest() == c("one", false).Digest() {
		t.Error("a file that is read again counts as one that is not")
	}
}

// TestMoreNodesRestartNothing: nodes join a cluster that works.
func TestMoreNodesRestartNothing(t *testing.T) {
	larger, err := cluster.New("demo", 5, 2)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"cp1", "w1"} {
		before := testMachine(t, name)
		after := before
		after.Spec = larger
		for _, c := range For(before) {
			if got := find(t, after, c.Name); got.Digest() != c.Digest() {
				t.Errorf("%s: %s is restarted:\n%s", name, c.Name, cmp.Diff(render([]Component{c}, before), render([]Component{got}, after)))
			}
		}
		backends, _ := fileOf(t, find(t, after, "endpoint"), "endpoint.yaml")["backends"].([]any)
		if len(backends) != 5 {
			t.Errorf("%s: the balancer's file lists %v, want five servers", name, backends)
		}
	}
}

// TestNamesThatYAMLKnows: some read no, y and 01 as other things than text.
func TestNamesThatYAMLKnows(t *testing.T) {
	m := testMachine(t, "cp1")
	want := []string{"no", "y", "01"}
	for i, name := range want {
		m.Spec.Spec.Nodes[i].Name = name
	}
	backends, _ := fileOf(t, find(t, m, "endpoint"), "endpoint.yaml")["backends"].([]any)
	for i, name := range want {
		if got := backends[i].(map[string]any)["name"]; got != name {
			t.Errorf("the server %s is called %v", name, got)
		}
	}
}

// TestRenderingIsStable: feature gates and labels are maps, whose order must
// not restart programs.
func TestRenderingIsStable(t *testing.T) {
	m := testMachine(t, "cp1")
	m.Spec.Spec.Kubernetes.FeatureGates = map[string]bool{"A": true, "B": false, "C": true, "D": true}
	m.Node.Labels = map[string]string{"z": "1", "y": "2", "x": "3"}
	first := render(For(m), m)
	for range 50 {
		if diff := cmp.Diff(first, render(For(m), m)); diff != "" {
			t.Fatalf("(-first +later):\n%s", diff)
		}
	}
}

func TestShare(t *testing.T) {
	ownHeap := Component{Heap: []string{"GOGC=50"}, Env: []string{"A=b"}}
	tests := map[string]struct {
		share Share
		in    Component
		env   []string
		slack time.Duration
	}{
		"a computer of its own":     {Share{Processors: 8}, ownHeap, []string{"A=b"}, 0},
		"alone in its lab":          {Share{1, 8}, ownHeap, []string{"GOGC=50", noHeapProfile, "GOMAXPROCS=8", "A=b"}, lateTimers},
		"three on eight processors": {Share{3, 8}, ownHeap, []string{"GOGC=50", noHeapProfile, "GOMAXPROCS=2", "A=b"}, lateTimers},
		"three on two processors":   {Share{3, 2}, Component{}, []string{SmallHeap, noHeapProfile, "GOMAXPROCS=1"}, lateTimers},
		"all writes go through it":  {Share{3, 2}, Component{Busy: true, Env: []string{"A=b"}}, []string{"A=b"}, lateTimers},
		"pods inherit exact timers": {Share{3, 2}, Component{ExactTimers: true}, []string{SmallHeap, noHeapProfile, "GOMAXPROCS=1"}, 0},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got := tt.share.limit(tt.in)
			if diff := cmp.Diff(tt.env, got.Env); diff != "" {
				t.Error(diff)
			}
			if got.TimerSlack != tt.slack {
				t.Errorf("slack %v, want %v", got.TimerSlack, tt.slack)
			}
		})
	}
}

// TestUrgency: a hundred pods that start do not keep the cluster from working, and pods inherit nothing of it.
func TestUrgency(t *testing.T) {
	for _, c := range For(testMachine(t, "cp1")) {
		want := map[string]int{"etcd": beforeAll, "endpoint": beforeAll, "kube-apiserver": beforePods}[c.Name]
		if c.Nice != want {
			t.Errorf("%s has the nice value %d, want %d", c.Name, c.Nice, want)
		}
	}
}

// The timers of pods must be the kernel's own, and a running component must
// be restarted when its share changes.
func TestSharesReachComponents(t *testing.T) {
	m := testMachine(t, "cp1")
	alone := find(t, m, "kube-scheduler")
	m.Share = Share{Machines: 3, Processors: 2}
	if find(t, m, "containerd").TimerSlack != 0 {
		t.Error("containerd hands late timers on to pods")
	}
	shared := find(t, m, "kube-scheduler")
	if shared.TimerSlack != lateTimers || shared.Digest() == alone.Digest() {
		t.Errorf("the scheduler has slack %v, and digest %s as alone", shared.TimerSlack, shared.Digest())
	}
	for name, want := range map[string]string{"kubelet": "imageGCHighThresholdPercent: 100\n", "kube-proxy": "conntrack: {maxPerCore: 0,", "kube-apiserver": ""} {
		c := find(t, m, name)
		if !strings.Contains(string(c.Files[0].Data), want) || name == "kube-apiserver" && !slices.Contains(c.Args, "--audit-log-maxsize=16") {
			t.Errorf("%s has the disk and the kernel to itself", name)
		}
	}
	if etcd := find(t, m, "etcd"); etcd.TimerSlack != lateTimers || !slices.Equal(etcd.Env, []string{trimmed}) {
		t.Errorf("etcd has slack %v and is limited by %v", etcd.TimerSlack, etcd.Env)
	}
	m.Spec.Spec.Etcd.Heartbeat = cluster.Duration(20 * time.Millisecond)
	if slack := find(t, m, "etcd").TimerSlack; slack != time.Millisecond {
		t.Errorf("with short timers etcd has slack %v", slack)
	}
}

// TestMirrors: containerd reads a directory for each registry when it pulls, so that a change is no reason to restart it.
func TestMirrors(t *testing.T) {
	m := testMachine(t, "w1")
	before := find(t, m, "containerd")
	spec := *m.Spec
	spec.Spec.Lab.Offline = true
	spec.Spec.Registries.Mirrors = []cluster.Mirror{
		{Registry: "docker.io", Endpoints: []string{"https://a", "http://b:5000/cache"}},
		{Registry: cluster.AllRegistries, Endpoints: []string{"http://c"}},
	}
	m.Spec = &spec
	after := find(t, m, "containerd")
	if after.Digest() != before.Digest() {
		t.Error("containerd would be restarted")
	}
	got := map[string]string{}
	for _, f := range after.Files[1:] {
		got[f.Path] = string(f.Data)
	}
	host := func(url string) string {
		return "\n[host.'" + url + "']\n  capabilities = ['pull', 'resolve']\n  dial_timeout = '3s'\n"
	}
	const head = "# From spec.registries.mirrors of cluster.yaml.\n"
	want := map[string]string{
		"/etc/containerd/certs.d/docker.io/hosts.toml": head + host("https://a") + host("http://b:5000/cache"),
		"/etc/containerd/certs.d/_default/hosts.toml":  head + host("http://c"),
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("files of mirrors (-want +got):\n%s", diff)
	}
	// In a lab the host is behind all mirrors.
	spec.Spec.Lab.Offline, m.Share.Machines = false, 3
	for _, f := range find(t, m, "containerd").Files[1:] {
		if !strings.HasSuffix(string(f.Data), "\n[host.'http://198.18.0.1:5050']\n  capabilities = ['pull', 'resolve']\n") {
			t.Errorf("%s ends with the mirrors: %s", f.Path, f.Data)
		}
	}
}
