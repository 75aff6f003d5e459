package export

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/util/yaml"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/pki"
	"kuorum/internal/sizing"
)

// plans are of clusters that differ in what the files must say.
func plans(t *testing.T) map[string]Plan {
	t.Helper()
	all := map[string]Plan{"zones": zones(t)}
	for name, body := range map[string]string{
		"one":     `{servers: 1}`,
		"vip":     `{servers: 3, workers: 2}`,
		"etcd":    `{servers: 3, etcdNodes: 3, workers: 1}`,
		"haproxy": `{servers: 3, endpoint: {type: haproxy}}`,
		"name":    `{servers: 3, endpoint: {type: address, address: "api.example.org:443"}}`,
		"address": `{servers: 3, workers: 1, endpoint: {type: address, address: 198.18.0.9}}`,
		"own":     `{servers: 1, endpoint: {type: address, address: 198.18.0.11}}`,
		"bare":    `{servers: 3, network: {backend: none}}`,
		"pool":    `{servers: 1, network: {loadBalancers: {addresses: [198.18.0.200-198.18.0.209, 198.18.0.220]}}}`,
		"foreign": `
  servers: 3
  endpoint: {type: local}
  network: {nodes: 10.20.0.0/20, backend: host-gw}
  dns: {upstream: [192.0.2.1, 192.0.2.2]}
  etcd: {external: {endpoints: ["https://192.0.2.3:2379", "https://192.0.2.4:2379"]}}
  kubernetes:
    featureGates: {First: true, Second: false}
    nodeLifecycle: {gracePeriod: 20s, toleration: 30s}
    scheduler: {leaderElection: {resourceNamespace: ops, retryPeriod: 1s}}`,
	} {
		all[name] = Plan{Spec: parse(t, body)}
	}
	return all
}

func parse(t *testing.T, body string) *cluster.Spec {
	t.Helper()
	text := "apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: demo}\nspec: " + body + "\n"
	spec, err := cluster.Parse("cluster.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

// zones is a large cluster: five servers in three zones take no pods, and workers are
// told apart by labels and taints.
func zones(t *testing.T) Plan {
	t.Helper()
	spec := &cluster.Spec{Metadata: cluster.Metadata{Name: "large"}}
	for i := range 25 {
		n := cluster.Node{Name: fmt.Sprintf("w%d", i-4), Role: cluster.RoleWorker, Zone: []string{"east", "west", "north"}[i%3]}
		if i < 5 {
			n.Name, n.Role, n.Taints = fmt.Sprintf("cp%d", i+1), cluster.RoleServer, []string{cluster.ControlPlaneTaint}
		} else if i%2 == 0 {
			n.Labels, n.Taints = map[string]string{"disktype": "ssd", "generation": "2"}, []string{"dedicated=database:NoExecute"}
		}
		spec.Spec.Nodes = append(spec.Spec.Nodes, n)
	}
	spec.Default()
	if err := spec.Validate(); err != nil {
		t.Fatal(err)
	}
	return Plan{Spec: spec, Sizes: map[cluster.Role]sizing.Machine{
		cluster.RoleServer: {CPUs: 4, Memory: 16, Disk: 40}, cluster.RoleWorker: {CPUs: 8, Memory: 32, Disk: 150},
	}}
}

func filesOf(t *testing.T, p Plan, kinds ...Kind) []File {
	t.Helper()
	files, err := Files(p, kinds...)
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// texts are files as they are compared, in order.
func texts(files []File) []string {
	var all []string
	for _, f := range files {
		all = append(all, fmt.Sprintf("%s %o\n%s", f.Path, f.Mode, f.Data))
	}
	return all
}

// find is the file at a path.
func find(t *testing.T, files []File, name string) File {
	t.Helper()
	i := slices.IndexFunc(files, func(f File) bool { return f.Path == name })
	if i < 0 {
		t.Fatalf("there is no file %s", name)
	}
	return files[i]
}

// TestEveryKindFollowsEverySpec: each file is whole, and each machine that a kind is about
// is in it by name and address.
func TestEveryKindFollowsEverySpec(t *testing.T) {
	for name, p := range plans(t) {
		for _, k := range Kinds() {
			files := filesOf(t, p, k)
			var all bytes.Buffer
			seen := map[string]bool{}
			for _, f := range files {
				all.WriteString(f.Path + "\n")
				all.Write(f.Data)
				if path.Clean(f.Path) != f.Path || !strings.HasPrefix(f.Path, string(k)+"/") || seen[f.Path] {
					t.Errorf("%s: the path %q is wrong, or there twice", name, f.Path)
				}
				seen[f.Path] = true
				wellWritten(t, name, f)
			}
			for _, n := range p.Spec.Spec.Nodes {
				concerned := k != Balancer || n.Role == cluster.RoleServer || n.Role == cluster.RoleBalancer
				known := bytes.Contains(all.Bytes(), []byte(n.Name)) && bytes.Contains(all.Bytes(), []byte(n.Address))
				if concerned && !known {
					t.Errorf("%s: files of the kind %s do not know %s at %s", name, k, n.Name, n.Address)
				}
			}
		}
	}
}

// TestAddressesOfServicesAreTold: without kuorum's agents nobody gives them.
func TestAddressesOfServicesAreTold(t *testing.T) {
	p := plans(t)["pool"]
	for _, name := range []string{string(ByHand) + "/STEPS.md", string(Kubeadm) + "/STEPS.md"} {
		text := string(find(t, filesOf(t, p, Kinds()...), name).Data)
		if !strings.Contains(text, "198.18.0.200-198.18.0.209, 198.18.0.220.") {
			t.Errorf("%s does not say who gives addresses to Services:\n%s", name, text)
		}
	}
}

func wellWritten(t *testing.T, name string, f File) {
	t.Helper()
	text := string(f.Data)
	for _, left := range []string{"{{", "<no value>", "%!", "\t", " \n", "\n\n\n", "map["} {
		if strings.Contains(text, left) {
			t.Errorf("%s: %s has %q:\n%s", name, f.Path, left, text)
		}
	}
	if !strings.HasSuffix(text, "\n") || strings.HasPrefix(text, "\n") || f.Mode&0o600 != 0o600 {
		t.Errorf("%s: %s begins or ends badly, or has the mode %o", name, f.Path, f.Mode)
	}
	if ext := path.Ext(f.Path); ext == ".yaml" || ext == ".conf" && strings.HasPrefix(text, "apiVersion") {
		documents(t, f)
	}
}

// documents are those of a YAML file.
func documents(t *testing.T, f File) []map[string]any {
	t.Helper()
	var all []map[string]any
	for text := range strings.SplitSeq(string(f.Data), "\n---\n") {
		var document map[string]any
		if err := yaml.UnmarshalStrict([]byte(text), &document); err != nil {
			t.Errorf("%s is no YAML: %v\n%s", f.Path, err, text)
		}
		all = append(all, document)
	}
	return all
}

func TestFilesAreTheSameEachTime(t *testing.T) {
	for name, p := range plans(t) {
		before, err := p.Spec.YAML()
		if err != nil {
			t.Fatal(err)
		}
		first := filesOf(t, p, Kinds()...)
		again := filesOf(t, p, append(Kinds(), Kubeadm, Ansible)...) // a kind asked for twice is there once
		if diff := cmp.Diff(texts(first), texts(again)); diff != "" {
			t.Errorf("%s: the second time (-first +second):\n%s", name, diff)
		}
		after, err := p.Spec.YAML()
		if err != nil || !bytes.Equal(before, after) {
			t.Errorf("%s: the spec has changed: %v", name, err)
		}
	}
}

// TestUserDataIsTheTree: cloud-init writes the very files that the steps would bring, and
// Amazon EC2 takes no more than 16 KiB.
func TestUserDataIsTheTree(t *testing.T) {
	for name, p := range plans(t) {
		s, files := newSite(p), filesOf(t, p, CloudInit)
		if len(files) != len(s.Machines()) {
			t.Errorf("%s: %d machines have %d files", name, len(s.Machines()), len(files))
		}
		for _, m := range s.Machines() {
			f := find(t, files, "cloud-init/"+m.Name+".yaml")
			if len(f.Data) >= 16<<10 {
				t.Errorf("%s: %s has %d bytes", name, f.Path, len(f.Data))
			}
			var data struct {
				Write []struct{ Path, Permissions, Content string } `json:"write_files"`
			}
			if err := yaml.Unmarshal(f.Data, &data); err != nil {
				t.Fatal(err)
			}
			var got []File
			for _, w := range data.Write {
				var mode uint32
				if _, err := fmt.Sscanf(w.Permissions, "%o", &mode); err != nil {
					t.Fatal(err)
				}
				got = append(got, File{strings.TrimPrefix(w.Path, "/"), []byte(w.Content), os.FileMode(mode)})
			}
			if diff := cmp.Diff(texts(s.tree(m.Node)), texts(got)); diff != "" {
				t.Errorf("%s: %s (-tree +user data):\n%s", name, f.Path, diff)
			}
		}
	}
}

// TestUpstreamVersions: what is installed from elsewhere is what kuorum carries itself.
func TestUpstreamVersions(t *testing.T) {
	for module, version := range map[string]string{"kubernetes/go.mod:k8s.io/kubernetes": kubernetesVersion, "flannel/go.mod:github.com/flannel-io/flannel": flannelVersion} {
		file, name, _ := strings.Cut(module, ":")
		pins, err := os.ReadFile("../../upstream/" + file)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(pins), name+" "+version+"\n") {
			t.Errorf("upstream/%s pins %s at another version than %s", file, name, version)
		}
	}
}

// TestSecretsAreEncryptedAlike: by the file that kuorum's own API servers have, but for
// the key.
func TestSecretsAreEncryptedAlike(t *testing.T) {
	spec := plans(t)["one"].Spec
	set, err := pki.NewSet(sometime())
	if err != nil {
		t.Fatal(err)
	}
	files, err := set.NodeFiles(spec, spec.Servers()[0], sometime())
	if err != nil {
		t.Fatal(err)
	}
	own := files[slices.IndexFunc(files, func(f pki.File) bool { return f.Path == "encryption.yaml" })].Data
	var want, got any
	if err := errors.Join(yaml.Unmarshal(own, &want), yaml.Unmarshal([]byte(encryption()), &got)); err != nil {
		t.Fatal(err)
	}
	key := cmp.FilterPath(func(p cmp.Path) bool { return p.Last().String() == `["secret"]` }, cmp.Ignore())
	if diff := cmp.Diff(want, got, key); diff != "" {
		t.Errorf("(-kuorum +export):\n%s", diff)
	}
}

func TestWrongKindsAndPlansAreOfUsage(t *testing.T) {
	full := parse(t, `{network: {nodes: 10.0.0.0/29}, servers: 3, endpoint: {type: vip}}`)
	health := parse(t, `{endpoint: {type: address, address: "api.example.org:6441"}}`)
	for name, c := range map[string]struct {
		plan Plan
		kind Kind
		want string
	}{
		"unknown kind":        {plans(t)["one"], "kubeadmn", "did you mean kubeadm?"},
		"HAProxy's own port":  {Plan{Spec: health}, Balancer, "6441"},
		"no room in balancer": {Plan{Spec: full}, Balancer, "no room for two balancers"},
	} {
		_, err := Files(c.plan, c.kind)
		problem, ok := errors.AsType[*cluster.Problem](err)
		if !ok || problem.Exit != cluster.ExitUsage || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: the error is %v", name, err)
		}
	}
	for _, k := range Kinds() {
		if got, err := ParseKind(string(k)); got != k || err != nil {
			t.Errorf("ParseKind(%q) is %q, %v", k, got, err)
		}
	}
}

func TestMoreServersThanCanHoldTheAddress(t *testing.T) {
	nodes := []string{"{name: e1, role: etcd}"}
	for i := range 17 {
		nodes = append(nodes, fmt.Sprintf("{name: cp%d, role: server}", i+1))
	}
	files := filesOf(t, Plan{Spec: parse(t, "{nodes: ["+strings.Join(nodes, ", ")+"]}")}, Kubeadm)
	if held := slices.DeleteFunc(files, func(f File) bool { return !strings.HasSuffix(f.Path, "/keepalived.conf") }); len(held) != 16 {
		t.Errorf("%d machines run keepalived", len(held))
	}
}

// TestPodsByHandNeedNoAgent: they would wait for one at kuorum's own plugin.
func TestPodsByHandNeedNoAgent(t *testing.T) {
	var spec cluster.Spec
	spec.Spec.Network.LoadBalancers.Addresses = []string{"192.0.2.7"}
	text := podNetwork(&spec)
	if !strings.Contains(string(text), "192.0.2.7") {
		t.Errorf("pods with a hostPort take what is for Services:\n%s", text)
	}
	if strings.Contains(string(text), component.PolicyPlugin) || !strings.Contains(string(text), "bandwidth") {
		t.Errorf("%s", text)
	}
	if !strings.Contains(string(text), `"dataDir": "/run/`) {
		t.Errorf("addresses stay taken after a power cut:\n%s", text)
	}
}

// TestCorefileByHandIsForAnyCoreDNS: the steps allow upstream's build, which ends at a plugin that it does not know.
func TestCorefileByHandIsForAnyCoreDNS(t *testing.T) {
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	programs := programsOf(spec, spec.Spec.Nodes[0])
	dns := programs[slices.IndexFunc(programs, func(c component.Component) bool { return c.Name == "coredns" })]
	if text := string(dns.Files[0].Data); !strings.Contains(text, "bind") || strings.Contains(text, "depth") {
		t.Error(text)
	}
}

// filesMade are those that certificates.sh makes for a node.
func filesMade(id identity) map[string]bool {
	made := map[string]bool{}
	for _, name := range id.Shared {
		made[component.EtcDir+"/"+name] = true
	}
	for _, c := range id.Certificates {
		if c.WithKey {
			made[component.EtcDir+"/"+c.Path+".pem"] = true
			continue
		}
		made[component.EtcDir+"/"+c.Path+".crt"], made[component.EtcDir+"/"+c.Path+".key"] = true, true
	}
	return made
}

// TestMachinesHaveTheirSize: that of their role, or one that kubeadm takes.
func TestMachinesHaveTheirSize(t *testing.T) {
	text := string(find(t, filesOf(t, plans(t)["zones"], Vagrant), "vagrant/Vagrantfile").Data)
	for _, line := range []string{`"cp1" => ["198.18.0.11", 2, 3 * 1024],`, `"w20" => ["198.18.0.120", 2, 2 * 1024],`} {
		if !strings.Contains(text, line) {
			t.Errorf("the Vagrantfile has no %s:\n%s", line, text)
		}
	}
}

// TestExternalIPsStayRefused: of kubeadm's own plugins none refuses them.
func TestExternalIPsStayRefused(t *testing.T) {
	f := find(t, filesOf(t, plans(t)["one"], Kubeadm), "kubeadm/cp1/etc/kubernetes/kubeadm.yaml")
	args := documents(t, f)[1]["apiServer"].(map[string]any)["extraArgs"]
	if text := fmt.Sprint(args); !strings.Contains(text, "DenyServiceExternalIPs") || !strings.Contains(text, "NodeRestriction") {
		t.Errorf("API servers are told %s", text)
	}
}

// TestSettingsAreNotDropped, nor passed on where they harm: a CoreDNS in a pod that asks localhost asks itself, and ends.
func TestSettingsAreNotDropped(t *testing.T) {
	spec := parse(t, `{network: {mtu: 1400}, dns: {upstream: [127.0.0.53, 192.0.2.1]},
    registries: {mirrors: [{registry: docker.io, endpoints: ["https://mirror.example.org"]}]}}`)
	for _, kind := range []Kind{Kubeadm, Ansible} {
		var all []byte
		for _, f := range filesOf(t, Plan{Spec: spec}, kind) {
			all = append(all, f.Data...)
		}
		for text, want := range map[string]bool{"MTU of 1400": true, "mirror.example.org": true, "192.0.2.1": true, "127.0.0.53": false} {
			if strings.Contains(string(all), text) != want {
				t.Errorf("%s has %q: %v", kind, text, !want)
			}
		}
	}
	documents(t, find(t, filesOf(t, Plan{Spec: spec}, Ansible), "ansible/inventory.yaml"))
}

// TestNodeLifecycleIsExported to all three programs: a short grace period with kubelet's own lease would miss nodes that live.
func TestNodeLifecycleIsExported(t *testing.T) {
	files := filesOf(t, plans(t)["foreign"], Kubeadm, Ansible)
	for name, wants := range map[string][]string{
		"kubeadm/cp1/etc/kubernetes/kubeadm.yaml": {
			"nodeLeaseDurationSeconds: 16", `node-monitor-grace-period, value: "20s"`, `node-monitor-period, value: "2s"`,
			`not-ready-toleration-seconds, value: "30"`, `unreachable-toleration-seconds, value: "30"`,
		},
		"ansible/inventory.yaml": {
			"nodeLeaseDurationSeconds: 16", "node_monitor_grace_period: 20s", "node_monitor_period: 2s",
			`not_ready_timeout_seconds: "30"`, `unreachable_timeout_seconds: "30"`,
		},
	} {
		for _, want := range wants {
			if !strings.Contains(string(find(t, files, name).Data), want) {
				t.Errorf("%s lacks %s", name, want)
			}
		}
	}
}

func TestPatternOfANetwork(t *testing.T) {
	for network, want := range map[string]string{"198.18.0.0/24": "^198[.]18[.]0[.]", "10.0.0.0/8": "^10[.]", "10.0.2.0/23": "^10[.]0[.](2|3)[.]", "10.0.0.8/30": "^10[.]0[.]0[.](8|9|10|11)$"} {
		if got := pattern(network); got != want {
			t.Errorf("%s has the pattern %s instead of %s", network, got, want)
		}
	}
}

// TestEndpoints: kubeadm is told of an address that somebody has.
func TestEndpoints(t *testing.T) {
	for name, want := range map[string]string{
		"one": "api.demo.internal:6443", "foreign": "api.demo.internal:6443", "vip": "198.18.0.254:6443", "haproxy": "198.18.0.254:6443",
		"name": "api.example.org:443", "address": "198.18.0.9:6443", "own": "198.18.0.11:6443",
	} {
		p := plans(t)[name]
		f := find(t, filesOf(t, p, Kubeadm), "kubeadm/cp1/etc/kubernetes/kubeadm.yaml")
		if got := documents(t, f)[1]["controlPlaneEndpoint"]; got != want {
			t.Errorf("%s: the endpoint is %v instead of %s", name, got, want)
		}
		var holders []string
		for _, f := range filesOf(t, p, Kubeadm) {
			if path.Base(f.Path) == "keepalived.conf" {
				holders = append(holders, strings.Split(f.Path, "/")[1])
			}
		}
		if want := map[string]string{"vip": "cp1 cp2 cp3", "haproxy": "lb1 lb2"}[name]; strings.Join(holders, " ") != want {
			t.Errorf("%s: %v hold it instead of %s", name, holders, want)
		}
		var cfg []string
		for _, f := range filesOf(t, p, Balancer) {
			if path.Ext(f.Path) == ".cfg" {
				cfg = append(cfg, string(f.Data))
			}
		}
		if alone := name == "name" || name == "foreign" || name == "own"; alone != (len(cfg) == 1) || !strings.Contains(cfg[0], ":6443\n") {
			t.Errorf("%s: there are %d balancers: %v", name, len(cfg), cfg)
		}
		if name == "vip" {
			for _, f := range filesOf(t, p, Kubeadm, Balancer) {
				if path.Base(f.Path) == "keepalived.conf" && strings.Contains(f.Path, "/cp") {
					t.Errorf("two groups of machines hold the address: %s", f.Path)
				}
			}
		}
		if strings.Contains(strings.Join(cfg, ""), "a balancer of its own") {
			t.Errorf("%s: the balancer's file says what is true of kuorum's nodes only", name)
		}
	}
}

// TestChecksReachOtherZones: HAProxy gives a handshake, which takes two round trips, the time between two checks.
func TestChecksReachOtherZones(t *testing.T) {
	far := zones(t)
	far.Spec.Spec.Etcd.Heartbeat, far.Spec.Spec.Etcd.ElectionTimeout = cluster.Duration(150*time.Millisecond), cluster.Duration(1500*time.Millisecond)
	for want, p := range map[string]Plan{"inter 450ms ": far, "inter 100ms ": plans(t)["haproxy"]} {
		s := designed(p)
		if text := string(s.balancerFile(s.First(), loadbalancer.HAProxy)); !strings.Contains(text, "default-server "+want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
}
