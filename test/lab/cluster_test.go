//go:build lab

package lab_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestThreeServersAreUp(t *testing.T) {
	l := threeServers(t)
	nodes := l.kubectl(t, "get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.nodeInfo.kubeletVersion} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}`)
	want := "cp1 v1.36.3 198.18.0.11\ncp2 v1.36.3 198.18.0.12\ncp3 v1.36.3 198.18.0.13\n"
	if nodes != want {
		t.Errorf("nodes are\n%swant\n%s", nodes, want)
	}
	members := l.run(t, "etcdctl", "member", "list")
	if n := strings.Count(members, "started"); n != 3 || strings.Contains(members, "true") {
		t.Errorf("want three voters started, have\n%s", members)
	}
	if health := l.run(t, "etcdctl", "endpoint", "health"); strings.Count(health, "is healthy") != 3 {
		t.Errorf("etcd says\n%s", health)
	}
	if left := l.kubectl(t, "get", "pods", "-A", "-o", "name"); left != "" && !strings.Contains(left, "hello") {
		t.Errorf("the first pod was left behind: %s", left)
	}
	for _, m := range l.machines(t) {
		for _, c := range l.answering(t, m.Name).Agent.Components {
			if c.Phase != "ready" {
				t.Errorf("%s on %s is %s: %s", c.Name, m.Name, c.Phase, c.Message)
			}
		}
	}
	// A pin that moves on may leave our file of its settings behind.
	if strings.Contains(l.run(t, "logs", "cp1", "containerd"), "Configuration migrated") {
		t.Error("containerd has to migrate its configuration: write it in the version of this release")
	}
	// Run again: it finds everything in place and changes nothing.
	before := l.pids(t, "cp1")
	if r := try(t, "up", "three"); r.code != 0 || !strings.Contains(r.talk, "3 voters, quorum 2, may lose 1") || !strings.Contains(r.talk, "try next:\n  kuorum kubectl") {
		t.Errorf("a second up ends with %d: %s", r.code, r.talk)
	}
	if merged := l.kubectl(t, "--kubeconfig", filepath.Join(tests.dir, "kubeconfig"), "--context", "kuorum-three", "get", "nodes", "-o", "name"); strings.Count(merged, "node/") != 3 {
		t.Errorf("the user's own kubeconfig leads to\n%s", merged)
	}
	for name, pid := range l.pids(t, "cp1") {
		if before[name] != pid {
			t.Errorf("a second up restarted %s: pid %d became %d", name, before[name], pid)
		}
	}
}

// deployHello runs the application of the README on every machine.
func deployHello(t *testing.T, l *lab) {
	t.Helper()
	if !l.hasHello {
		l.run(t, "image", "import", helloArchive(t, "hello:1"))
		l.hasHello = true
	}
	patiently(t, time.Minute, func() error { // a node that was shut down is Ready a moment before it takes pods
		if keys := l.kubectl(t, "get", "nodes", "-o", `jsonpath={.items[*].spec.taints[?(@.effect=="NoSchedule")].key}`); strings.Contains(keys, "node.kubernetes.io/") {
			return fmt.Errorf("nodes have the taints %s", keys)
		}
		return nil
	})
	l.kubectl(t, "apply", "-f", example(t, "hello.yaml"))
	t.Cleanup(func() {
		l.kubectl(t, "delete", "-f", example(t, "hello.yaml"), "--cascade=foreground", "--wait=true", "--timeout=60s") // its pods too: others may have the same names
	})
	patiently(t, 2*time.Minute, func() error { return l.spreadHello(t) })
}

// spreadHello waits for its pods. If a node has two while another has none it deletes one, and says so: the scheduler only
// prefers to spread them, and may not have heard yet that a taint is gone.
func (l *lab) spreadHello(t *testing.T) error {
	t.Helper()
	l.kubectl(t, "rollout", "status", "deployment/hello", "--timeout=60s")
	client := l.client(t)
	nodes, noNodes := client.Nodes().List(t.Context(), metav1.ListOptions{})
	pods, noPods := client.Pods("default").List(t.Context(), metav1.ListOptions{LabelSelector: "app=hello"})
	if err := errors.Join(noNodes, noPods); err != nil {
		return err
	}
	taken, spare := map[string]bool{}, ""
	for _, pod := range pods.Items {
		if taken[pod.Spec.NodeName] {
			spare = pod.Name
		}
		taken[pod.Spec.NodeName] = true
	}
	if spare == "" || len(taken) == len(nodes.Items) {
		return nil
	}
	l.kubectl(t, "delete", "pod", spare, "--timeout=60s")
	return fmt.Errorf("hello runs on %d of %d nodes", len(taken), len(nodes.Items))
}

// helloArchive has the application of the README by that name. It is built once for all tests, and none may change it.
func helloArchive(t *testing.T, image string) string {
	t.Helper()
	archive := filepath.Join(tests.dir, strings.ReplaceAll(image, ":", "-")+".tar")
	tests.building.Lock()
	defer tests.building.Unlock()
	if _, err := os.Stat(archive); err == nil {
		return archive
	}
	if out, err := exec.Command("sh", example(t, "build.sh"), archive, image).CombinedOutput(); err != nil {
		t.Fatalf("cannot build the example: %v\n%s", err, out)
	}
	return archive
}

func example(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("../../examples/hello", name))
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// TestPodsServicesAndDNS is the README's tour.
func TestPodsServicesAndDNS(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	pods := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].metadata.name}"))
	addresses := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].status.podIP}"))
	nodes := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].spec.nodeName}"))
	if len(pods) != 3 || nodes[0] == nodes[1] || nodes[1] == nodes[2] || nodes[0] == nodes[2] {
		t.Fatalf("three pods on three nodes wanted, have %v on %v", pods, nodes)
	}
	get := func(pod, url string) string { return l.kubectl(t, "exec", pod, "--", "/hello", "get", url) }
	for _, from := range pods {
		for i, address := range addresses {
			if got := get(from, "http://"+address+":8080"); !strings.Contains(got, pods[i]) {
				t.Errorf("%s asked %s and got %q", from, pods[i], got)
			}
		}
		for _, url := range []string{"http://hello", "http://hello.default", "http://hello.default.svc.cluster.local"} {
			if got := get(from, url); !strings.HasPrefix(got, "hello from pod") {
				t.Errorf("%s asked %s and got %q", from, url, got)
			}
		}
	}
	for _, address := range []string{"198.18.0.11", "198.18.0.12", "198.18.0.13"} {
		if got := l.on(t, "cp1", "curl", "-sS", "--max-time", "5", "http://"+address+":30080"); !strings.HasPrefix(got, "hello from pod") {
			t.Errorf("NodePort at %s says %q", address, got)
		}
	}
	seen := map[string]bool{}
	eventually(t, 30*time.Second, func() error {
		seen[get(pods[0], "http://hello")] = true
		if len(seen) < 3 {
			return fmt.Errorf("the Service has led to %d of 3 pods", len(seen))
		}
		return nil
	})
	askKubeDNS(t, l)
	comeAndGo(t, l)
	l.podsHaveMTU(t, 1500-50) // what VXLAN adds
}

// podsHaveMTU looks at this end of the links of cp1's pods.
func (l *lab) podsHaveMTU(t *testing.T, want int) {
	t.Helper()
	if got := l.on(t, "cp1", "sh", "-c", `ip -o link show type veth | grep -o 'veth[^ ]*: <[^ ]*> mtu [0-9]*' | cut -d' ' -f4 | sort -u`); got != fmt.Sprintln(want) {
		t.Errorf("pods have an MTU of %q, want %d", got, want)
	}
}

// comeAndGo: a Service is known at once, also to who has asked before; a new pod starts where somebody has left another
// network's CNI configuration; and who speaks to a pod that is gone hears so.
func comeAndGo(t *testing.T, l *lab) {
	t.Helper()
	on := func(node string) []string {
		return strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName="+node, "-o", "jsonpath={.items[0].metadata.name} {.items[0].status.podIP}"))
	}
	asker, gone := on("cp2")[0], on("cp1")
	ask := func() result {
		return try(t, "-c", l.name, "kubectl", "exec", asker, "--", "/hello", "get", "http://later")
	}
	if r := ask(); r.code == 0 {
		t.Errorf("a Service that is not there answers %q", r.out)
	}
	l.kubectl(t, "expose", "deployment", "hello", "--name=later", "--port=80", "--target-port=8080")
	t.Cleanup(func() { l.kubectl(t, "delete", "service", "later") })
	eventually(t, 15*time.Second, func() error { // an asker that finds nothing may wait for 5 s; a DNS that remembers that, for 30 s
		if r := ask(); r.code != 0 {
			return fmt.Errorf("a new Service is not found: %s", r.talk)
		}
		return nil
	})

	const other = "/etc/cni/net.d/10-flannel.conflist"
	l.on(t, "cp1", "sh", "-c", `echo '{"cniVersion": "0.3.1", "name": "cbr0", "plugins": [{"type": "flannel"}]}' >`+other)
	t.Cleanup(func() { l.on(t, "cp1", "rm", other) })
	l.kubectl(t, "delete", "pod", gone[0], "--now")
	l.kubectl(t, "rollout", "status", "deployment/hello", "--timeout=60s")
	const noRoute = 7 // of curl; 28: it has waited in vain
	if r := try(t, "-c", l.name, "lab", "console", "cp2", "--", "curl", "-sS", "--max-time", "5", "http://"+gone[1]+":8080"); r.code != noRoute {
		t.Errorf("asking a pod that is gone ends with %d: %s", r.code, r.talk)
	}
}

// askKubeDNS uses the Service that charts and operators look up, from a pod and from a machine.
func askKubeDNS(t *testing.T, l *lab) {
	t.Helper()
	address := l.kubectl(t, "-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	l.kubectl(t, "run", "asks", "--image=hello:1", "--image-pull-policy=Never", "--restart=Never",
		"--overrides", `{"spec":{"dnsPolicy":"None","dnsConfig":{"nameservers":["`+address+`"]}}}`)
	t.Cleanup(func() { l.kubectl(t, "delete", "pod", "asks", "--now") })
	l.kubectl(t, "wait", "--for=condition=Ready", "pod/asks", "--timeout=60s")
	if got := l.kubectl(t, "exec", "asks", "--", "/hello", "get", "http://hello.default.svc.cluster.local"); !strings.HasPrefix(got, "hello from pod") {
		t.Errorf("a pod with the DNS server %s got %q", address, got)
	}
	l.on(t, "cp1", "bash", "-c", "exec 3<>/dev/tcp/"+address+"/53") // fails where nobody listens
}

func TestSecureFromTheStart(t *testing.T) {
	l := threeServers(t)
	curl := func(args ...string) string {
		return l.on(t, "cp2", append([]string{"curl", "-sk", "--max-time", "5", "-o", "/dev/null", "-w", "%{http_code}"}, args...)...)
	}
	for _, test := range []struct{ url, want string }{
		{"https://198.18.0.11:6444/readyz", "200"},
		{"https://198.18.0.11:6444/livez", "200"},
		{"https://198.18.0.11:6443/healthz", "200"},
		{"https://198.18.0.11:6444/version", "401"},
		{"https://198.18.0.11:6444/api", "401"},
		{"https://198.18.0.11:6444/api/v1/namespaces/kube-system/secrets", "401"},
		{"https://198.18.0.11:10250/pods", "401"},
		{"https://198.18.0.11:9443/v1/status", "401"},
		{"https://198.18.0.11:10250/metrics", "401"},
	} {
		if got := curl(test.url); got != test.want {
			t.Errorf("%s answers %s to a stranger, want %s", test.url, got, test.want)
		}
	}
	for _, url := range []string{"https://198.18.0.11:2379/health", "https://198.18.0.11:2380/version", "http://198.18.0.11:10255/pods"} {
		if r := try(t, "-c", l.name, "lab", "console", "cp2", "--", "curl", "-sk", "--max-time", "5", url); r.code == 0 && r.out != "" {
			t.Errorf("%s answers a stranger: %s", url, r.out)
		}
	}
	// A kubelet's certificate does not open other nodes' objects.
	if r := try(t, "-c", l.name, "kubectl", "--as=system:node:cp1", "--as-group=system:nodes", "label", "node", "cp2", "x=y"); r.code == 0 {
		t.Error("a node may change another node")
	}
	if r := try(t, "-c", l.name, "kubectl", "--as=system:flannel", "patch", "node", "cp2", "--subresource=status", "--patch", `{"metadata":{"labels":{"x":"y"}}}`); r.code == 0 {
		t.Error("a user whose certificate each worker has may change any node")
	}
	if r := try(t, "-c", l.name, "kubectl", "--as=system:node:cp1", "--as-group=system:nodes", "get", "secrets", "-A"); r.code == 0 {
		t.Error("a node may list all secrets")
	}
	for says, args := range map[string][]string{
		"choose its pod CIDR":   {"--as=system:node:w9", "create", "-f", fileOf(t, "apiVersion: v1\nkind: Node\nmetadata: {name: w9}\nspec: {podCIDR: 198.18.0.8/29}\n")},
		"change its finalizers": {"--as=system:node:cp1", "patch", "node", "cp1", "--patch", `{"metadata":{"finalizers":["example.org/stay"]}}`},
	} {
		if r := try(t, slices.Concat([]string{"-c", l.name, "kubectl", "--as-group=system:nodes"}, args, []string{"--dry-run=server"})...); !strings.Contains(r.talk, "may not "+says) {
			t.Errorf("a node may %s: %s%s", says, r.out, r.talk)
		}
	}
	for _, tls := range []string{"198.18.0.11:6444", "198.18.0.11:2379", "198.18.0.11:10250", "198.18.0.11:9443"} {
		if r := try(t, "-c", l.name, "lab", "console", "cp2", "--", "curl", "-sk", "--max-time", "5", "--tls-max", "1.1", "https://"+tls); r.code == 0 {
			t.Errorf("%s speaks TLS 1.1", tls)
		}
	}
}

func TestSecretsAreEncryptedAtRest(t *testing.T) {
	l := threeServers(t)
	l.kubectl(t, "create", "secret", "generic", "quiet", "--from-literal=word=plainly-readable")
	t.Cleanup(func() { l.kubectl(t, "delete", "secret", "quiet") })
	stored := l.run(t, "etcdctl", "get", "/registry/secrets/default/quiet")
	if !strings.Contains(stored, "k8s:enc:secretbox:v1:") || strings.Contains(stored, "plainly-readable") {
		t.Errorf("etcd holds the secret as %q", stored)
	}
	if got := l.kubectl(t, "get", "secret", "quiet", "-o", "jsonpath={.data.word}"); got != "cGxhaW5seS1yZWFkYWJsZQ==" {
		t.Errorf("the API gives %q", got)
	}
	var audit strings.Builder
	for _, name := range []string{"cp1", "cp2", "cp3"} {
		audit.WriteString(l.run(t, "logs", name, "audit"))
	}
	if !strings.Contains(audit.String(), `"name":"quiet"`) || strings.Contains(audit.String(), "cGxhaW5seS1yZWFkYWJsZQ") {
		t.Error("want an audit entry of the secret, without its value")
	}
}

func TestPodSecurityHolds(t *testing.T) {
	l := threeServers(t)
	r := try(t, "-c", l.name, "kubectl", "run", "bad", "--image=hello:1", "--privileged")
	if r.code == 0 || !strings.Contains(r.talk, `violates PodSecurity "baseline:latest"`) {
		t.Errorf("a privileged pod is answered with code %d: %s", r.code, r.talk)
	}
}

// TestPodInUserNamespace: its root is nobody on the machine, whose /proc is covered in part.
func TestPodInUserNamespace(t *testing.T) {
	l := threeServers(t)
	l.kubectl(t, "run", "apart", "--image=registry.k8s.io/pause:3.10.2", `--overrides={"spec": {"hostUsers": false, "nodeName": "cp1"}}`)
	t.Cleanup(func() { l.kubectl(t, "delete", "pod", "apart", "--timeout=60s") })
	l.kubectl(t, "wait", "pod/apart", "--for=condition=Ready", "--timeout=60s")
	if users := l.on(t, "cp1", "sh", "-c", `for pid in $(pgrep -x pause); do cat /proc/$pid/uid_map; done`); !regexp.MustCompile(`(?m)^ +0 +[1-9]\d* +65536$`).MatchString(users) {
		t.Errorf("the pods of cp1 have the users\n%s", users)
	}
}

// TestVarIsAsOnAnyMachine: manifests and books name containerd's socket below /var/run.
func TestVarIsAsOnAnyMachine(t *testing.T) {
	threeServers(t).on(t, "cp1", "sh", "-ec", "test -S /var/run/containerd/containerd.sock; test -d /var/lock/; test -k /var/tmp")
}

func TestExternalIPsAreRefused(t *testing.T) {
	l := threeServers(t)
	const service = "apiVersion: v1\nkind: Service\nmetadata: {name: thief}\nspec: {externalIPs: [192.0.2.1], ports: [{port: 80}]}\n"
	file := fileOf(t, service)
	r := try(t, "-c", l.name, "kubectl", "create", "--dry-run=server", "-f", file)
	if r.code == 0 || !strings.Contains(r.talk, "Use of external IPs is denied") {
		t.Errorf("a Service with an external IP is answered with code %d: %s", r.code, r.talk)
	}
}

// TestConsoleIsAShell: at a terminal it has a prompt, and says what is wrong.
func TestConsoleIsAShell(t *testing.T) {
	l := threeServers(t)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	ready := tests.command("-c", l.name, "lab", "console", "cp1")
	cmd := exec.CommandContext(ctx, "script", "-qec", strings.Join(ready.Args, " "), "/dev/null") // which makes a terminal
	cmd.Env, cmd.Dir, cmd.Stdin = ready.Env, ready.Dir, strings.NewReader("no-such-program\nexit 0\n")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "root@cp1:") || !strings.Contains(string(out), "no-such-program: ") {
		t.Errorf("%v: %q", err, out)
	}
}

// TestConsoleDoesNotStandStill for ^Z, nor as a job in the background: its machine could not go off.
func TestConsoleDoesNotStandStill(t *testing.T) {
	const stops = 1<<(syscall.SIGTSTP-1) | 1<<(syscall.SIGTTIN-1) | 1<<(syscall.SIGTTOU-1)
	said := threeServers(t).on(t, "cp1", "grep", "SigIgn", "/proc/self/status")
	var ignored uint64
	if _, err := fmt.Sscanf(said, "SigIgn: %x", &ignored); err != nil || ignored&stops != stops {
		t.Errorf("%s: %v", said, err)
	}
}

// TestPodsDoNotReachTheLoopback, where some components ask for no certificate: not by a link as a pod with a hostPort has it either.
func TestPodsDoNotReachTheLoopback(t *testing.T) {
	const script = `ip netns add prying && trap 'ip link delete prying; ip netns delete prying' EXIT &&
		ip link add prying type veth peer eth0 netns prying && ip address add 192.0.2.1/30 dev prying && ip link set prying up &&
		echo 1 > /proc/sys/net/ipv4/conf/prying/route_localnet &&
		nsenter --net=/run/netns/prying sh -ec 'echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet
			ip address add 192.0.2.2/30 dev eth0; ip link set eth0 up; ip route add default via 192.0.2.1
			curl -sk -m 10 https://198.18.0.11:6444/livez; curl -s -m 1 http://127.0.0.1:10248/healthz || echo " $?"'`
	if got := threeServers(t).on(t, "cp1", "sh", "-c", script); strings.TrimSpace(got) != "ok 28" { // curl's time is over
		t.Errorf("the API server and then kubelet say %q", got)
	}
}

// TestEverybodyListensWhereTheyShould knows every listening socket of a
// server: nothing but the ports of docs/architecture.md, and no wildcard
// except kube-proxy's and kubelet's own node ports.
func TestEverybodyListensWhereTheyShould(t *testing.T) {
	l := threeServers(t)
	want := regexp.MustCompile(`^198\.18\.0\.254:6443$|^(127\.0\.0\.1|198\.18\.0\.11|169\.254\.20\.10):(53|2379|2380|2381|6439|6440|6442|6443|6444|9443|10248|10249|10250|10256|10257|10259|\d{5})$`)
	for line := range strings.Lines(l.on(t, "cp1", "ss", "-Htln")) {
		fields := strings.Fields(line)
		if !want.MatchString(fields[3]) {
			t.Errorf("somebody listens at %s", fields[3])
		}
		_, port, _ := strings.CutLast(fields[3], ":")
		if len(port) == 5 && !strings.HasPrefix(port, "102") && !strings.HasPrefix(fields[3], "127.") {
			t.Errorf("an unknown port is open to the network: %s", fields[3])
		}
	}
}

// TestProxyTellsItsHealthAtLocalhost too, where upstream's specs and node-problem-detector ask.
func TestProxyTellsItsHealthAtLocalhost(t *testing.T) {
	if got := threeServers(t).on(t, "cp1", "curl", "-sS", "-m", "10", "http://localhost:10256/healthz"); !strings.Contains(got, "lastUpdated") {
		t.Errorf("it says %q", got)
	}
}

func holdsKey(text string) bool {
	return strings.Contains(text, "PRIVATE KEY") || strings.Contains(text, "client-key-data") || strings.Contains(text, "secretbox")
}

func TestPrivateKeysAreOwnersOnly(t *testing.T) {
	threeServers(t)
	root := filepath.Join(tests.dir, "labs/three")
	keys := 0
	err := filepath.WalkDir(root, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // what vanishes meanwhile holds no key
		}
		if d.IsDir() && d.Name() == "var" {
			return filepath.SkipDir // the cluster's own data
		}
		if d.IsDir() {
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil || !holdsKey(string(data)) {
			return nil //nolint:nilerr // not a file with text
		}
		keys++
		info, err := d.Info()
		if err == nil && info.Mode().Perm() != 0o600 {
			t.Errorf("%s holds a key and has mode %v", path, info.Mode().Perm())
		}
		return err
	})
	if err != nil || keys < 40 {
		t.Errorf("looked at %d files with keys (%v)", keys, err)
	}
	kubeconfig, err := os.Stat(filepath.Join(tests.dir, "kubeconfig"))
	if err != nil || kubeconfig.Mode().Perm() != 0o600 {
		t.Errorf("the kubeconfig has mode %v (%v)", kubeconfig.Mode(), err)
	}
}

// TestHeapsAreTrimmed: an API server of a lab gives back the memory that its start has taken, and has room for garbage from then on.
func TestHeapsAreTrimmed(t *testing.T) {
	l := threeServers(t)
	trimmed := regexp.MustCompile(`(?ms)^go_gc_cycles_forced_gc_cycles_total [1-9].*^go_gc_gogc_percent ([6-9]\d|\d{3})$`)
	tryEvery(t, 4*time.Second, 30*time.Second, func() error { // one that is asked all the time is busy, and not trimmed
		if r := try(t, "-c", l.name, "kubectl", "get", "--raw", "/metrics"); !trimmed.MatchString(r.out) {
			return fmt.Errorf("it has never trimmed its heap, or has no room: %s", r.talk)
		}
		return nil
	})
}
