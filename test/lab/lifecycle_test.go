//go:build lab

package lab_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/doctor"
	"kuorum/internal/host"
)

// TestHostIsUntouched compares the host's network, kernel settings and mounts
// before, during and after a lab.
func TestHostIsUntouched(t *testing.T) {
	afterShared(t)
	before, err := takeSnapshot()
	if err != nil {
		t.Fatal(err)
	}
	l := ownLab(t, "quiet", "--servers", "1", "--workers", "1")
	during, err := takeSnapshot()
	if err != nil {
		t.Fatal(err)
	}
	if diff := before.network().diff(during.network()); diff != "" {
		t.Errorf("a running lab changed the host (-before +during):\n%s", diff)
	}
	// What is written there acts on the whole computer. Not every kernel has the first.
	if out := l.on(t, "cp1", "sh", "-c", "for f in /proc/sysrq-trigger /proc/irq/default_smp_affinity; do test -w $f && echo $f; done; true"); out != "" {
		t.Errorf("a machine's root user can write %s", out)
	}
}

// TestDownLeavesNothing compares everything a lab could leave behind.
func TestDownLeavesNothing(t *testing.T) {
	other := filepath.Join(tests.dir, "kubeconfig")
	kubeconfigBefore, _ := os.ReadFile(other)
	before, err := takeSnapshot()
	if err != nil {
		t.Fatal(err)
	}
	kuorum(t, "up", "gone", "--servers", "1", "--no-switch")
	kuorum(t, "down", "gone")
	assertNothingLeft(t, "gone", before)
	kubeconfigAfter, _ := os.ReadFile(other)
	if len(kubeconfigBefore) > 0 && string(kubeconfigBefore) != string(kubeconfigAfter) {
		t.Error("the kubeconfig is not what it was")
	}
}

func assertNothingLeft(t *testing.T, name string, before snapshot) {
	t.Helper()
	after, err := takeSnapshot()
	if err != nil {
		t.Fatal(err)
	}
	if diff := before.diff(after); diff != "" {
		t.Errorf("something is left (-before +after):\n%s", diff)
	}
	left, _ := filepath.Glob(filepath.Join(tests.dir, "labs", name+"*"))
	if len(left) > 0 {
		t.Errorf("files are left: %v", left)
	}
	data, _ := os.ReadFile(filepath.Join(tests.dir, "kubeconfig"))
	if strings.Contains(string(data), "kuorum-"+name) {
		t.Error("its entries are left in the kubeconfig")
	}
}

// killAfter starts a command and kills it after a while; a command that ended
// by itself before is fine.
func killAfter(t *testing.T, wait time.Duration, signal syscall.Signal, args ...string) int {
	t.Helper()
	cmd := tests.command(args...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	timer := time.AfterFunc(wait, func() { _ = cmd.Process.Signal(signal) })
	defer timer.Stop()
	_ = cmd.Wait()
	return cmd.ProcessState.ExitCode()
}

// TestInterruptedUpAndDown kills up and down at many moments; the next one
// completes.
func TestInterruptedUpAndDown(t *testing.T) {
	afterShared(t)
	before, err := takeSnapshot()
	if err != nil {
		t.Fatal(err)
	}
	up := []string{"up", "cut", "--servers", "1"}
	down := func(t *testing.T) {
		if r := try(t, "down", "cut"); r.code != 0 && r.code != 2 { // 2: nothing was made yet, or all is removed already
			t.Errorf("down ends with code %d: %s", r.code, r.talk)
		}
		assertNothingLeft(t, "cut", before)
	}
	for _, wait := range []time.Duration{20, 100, 400, 700, 1000, 1500, 3000} {
		t.Run(fmt.Sprintf("up killed after %d ms", wait), func(t *testing.T) {
			killAfter(t, wait*time.Millisecond, syscall.SIGKILL, up...)
			down(t)
		})
	}
	t.Run("up completes an interrupted up", func(t *testing.T) {
		killAfter(t, 600*time.Millisecond, syscall.SIGKILL, up...)
		if code := killAfter(t, 1500*time.Millisecond, syscall.SIGINT, up...); code != 130 {
			t.Errorf("^C ends up with code %d, want 130", code)
		}
		kuorum(t, up...)
	})
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGINT} {
		for _, wait := range []time.Duration{5, 20, 50, 100} {
			t.Run(fmt.Sprintf("down %v after %d ms", signal, wait), func(t *testing.T) {
				kuorum(t, append(up, "--wait=false")...)
				killAfter(t, wait*time.Millisecond, signal, "down", "cut")
				down(t)
			})
		}
	}
	t.Run("the lab process is killed", func(t *testing.T) {
		kuorum(t, append(up, "--wait=false")...)
		if out, err := exec.Command("pkill", "-KILL", "-f", "lab process.* cut$").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		eventually(t, 10*time.Second, func() error {
			if left := processesOf("cut"); left != "" {
				return fmt.Errorf("still there: %s", left)
			}
			return nil
		})
		kuorum(t, up...)
		kuorum(t, "down", "cut")
		assertNothingLeft(t, "cut", before)
	})
}

func TestPortTaken(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	port := ln.Addr().(*net.TCPAddr).Port
	text := fmt.Sprintf("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: busy}\nspec: {servers: 1, lab: {port: %d}}\n", port)
	file := fileOf(t, text)
	r := try(t, "up", "-f", file)
	if r.code != 1 || !strings.Contains(r.talk, fmt.Sprintf("cannot listen on 127.0.0.1:%d", port)) || !strings.Contains(r.talk, "ss -ltnp") {
		t.Errorf("code %d: %s", r.code, r.talk)
	}
	if left, _ := filepath.Glob(filepath.Join(tests.dir, "labs/busy*")); len(left) > 0 {
		t.Errorf("it left %v", left)
	}
	if names := try(t, "list", "-q"); strings.Contains(names.out, "busy") {
		t.Error("it left half a lab")
	}
}

// TestKubeconfigOfNoUse is refused before anything is made. Jobs of CI get theirs on a volume that is read-only.
func TestKubeconfigOfNoUse(t *testing.T) {
	for spoil, says := range map[string]string{
		"mount --bind -o ro $DIR $DIR":                              "read-only file system",
		"touch $KUBECONFIG && mount --bind $KUBECONFIG $KUBECONFIG": "mounted by itself",
		"ln -s nowhere $KUBECONFIG":                                 "cannot be reached",
		"echo '{' >$KUBECONFIG":                                     "cannot read",
	} {
		dir := t.TempDir()
		cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c", spoil+` && exec "$0" up unmerged --servers 1`, tests.binary)
		cmd.Env = append(tests.environ(), "DIR="+dir, "KUBECONFIG="+filepath.Join(dir, "config"))
		if r := finish(t, cmd); r.code != 5 || !strings.Contains(r.talk, says) || !strings.Contains(r.talk, "--no-kubeconfig") {
			t.Errorf("after %s: code %d: %s", spoil, r.code, r.talk)
		}
		if left, _ := filepath.Glob(filepath.Join(tests.dir, "labs/unmerged*")); len(left) > 0 {
			t.Fatalf("after %s it left %v", spoil, left)
		}
	}
}

const customCluster = `apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: custom}
spec:
  nodes:
  - {name: alpha, role: server, address: 198.19.7.20}
  - {name: beta, role: worker, labels: {disktype: ssd}}
  network: {nodes: 198.19.7.0/24, pods: 10.9.0.0/20, podPrefix: 25, services: 10.99.0.0/16, backend: host-gw, mtu: 1400}
  dns: {domain: example.internal}
  kubernetes: {maxPods: 40, podSecurity: restricted, nodeLifecycle: {gracePeriod: 10s, toleration: 2s}}
`

// TestUpFromFile brings up what a file says, down to the last field.
func TestUpFromFile(t *testing.T) {
	afterShared(t)
	file := fileOf(t, customCluster)
	l := ownLab(t, "custom", "-f", file)
	got := l.kubectl(t, "get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.metadata.labels.disktype} {.spec.podCIDR} {.status.capacity.pods} {.status.addresses[0].address}{"\n"}{end}`)
	for _, want := range []string{"alpha  10.9.", "beta ssd 10.9.", "/25 40 198.19.7.20", "/25 40 198.19.7.101"} {
		if !strings.Contains(got, want) {
			t.Errorf("nodes are\n%swant %q among them", got, want)
		}
	}
	if ip := l.kubectl(t, "get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}"); ip != "10.99.0.1" {
		t.Errorf("the API's Service is at %s", ip)
	}
	if r := try(t, "-c", "custom", "kubectl", "run", "x", "--image=hello:1"); r.code == 0 || !strings.Contains(r.talk, "restricted:latest") {
		t.Errorf("podSecurity is not restricted: %s", r.talk)
	}
	deployHello(t, l)
	l.hostGateways(t)
	for _, c := range l.answering(t, "beta").Agent.Components {
		if c.Name == "etcd" || strings.HasPrefix(c.Name, "kube-api") {
			t.Errorf("a worker runs %s", c.Name)
		}
	}
	for _, name := range []string{"ca.key", "agent-ca.key"} {
		if _, err := os.Stat(filepath.Join(tests.dir, "labs/custom/machines/beta/etc/kuorum/pki", name)); err == nil {
			t.Errorf("a worker has an authority's key: %s", name)
		}
	}
	if shown := kuorum(t, "config", "show", "custom"); !strings.Contains(shown, "backend: host-gw") || !strings.Contains(shown, "quotaMiB: 2048") {
		t.Errorf("config show prints\n%s", shown)
	}
	r := try(t, "up", "custom", "--servers", "3")
	if r.code != 5 || !strings.Contains(r.talk, `lab "custom" exists and is not what you ask for`) {
		t.Errorf("another shape for a lab that exists: code %d: %s", r.code, r.talk)
	}
	l.losesWorkerSoon(t)
}

// losesWorkerSoon: no node of the custom cluster was missed while it lived, and the pods of one that dies are replaced in seconds.
// No lookup fails from its death until they are.
func (l *lab) losesWorkerSoon(t *testing.T) {
	t.Helper()
	if missed := l.kubectl(t, "get", "events", "--field-selector=reason=NodeNotReady", "-o", "name"); missed != "" {
		t.Errorf("a node that lives was missed:\n%s", missed)
	}
	defer l.podNetwork(t, "alpha").keepsLookingUp(t, "hello.default.svc.example.internal.")()
	l.run(t, "lab", "stop", "--power", "beta")
	begun := time.Now()
	patiently(t, 40*time.Second, func() error { // less than upstream's grace period alone
		if nodes := l.helloServes(t); !slices.Equal(nodes, []string{"alpha", "alpha", "alpha"}) {
			return fmt.Errorf("the Service leads to pods on %q", nodes)
		}
		return nil
	})
	t.Logf("the pods of a dead node are replaced after %v", time.Since(begun).Round(time.Second/10))
	l.kubectl(t, "delete", "pods", "--field-selector=spec.nodeName=beta", "--force", "--grace-period=0") // no kubelet says that they have ended
}

// hostGateways: pods of the custom cluster reach each other by plain routes, which come back. They get no larger packets
// than cluster.yaml says from a link that takes more.
func (l *lab) hostGateways(t *testing.T) {
	t.Helper()
	near := l.podNetwork(t, "alpha")
	far := l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName=beta", "-o", "jsonpath={.items[0].status.podIP}")
	reach := func() error { return near.get(t.Context(), far, "8080") }
	eventually(t, left, reach)
	l.on(t, "alpha", "ip", "route", "flush", "via", "198.19.7.101")
	patiently(t, 20*time.Second, reach)
	l.on(t, "alpha", "sh", "-ec", "rm /run/flannel/subnet.env; ip link set eth0 mtu 1500")
	l.run(t, "fault", "kill", "alpha/flannel")
	patiently(t, 20*time.Second, func() error {
		if r := l.tryOn(t, "alpha", "cat", "/run/flannel/subnet.env"); !strings.Contains(r.out, "FLANNEL_MTU=1400\n") {
			return fmt.Errorf("flannel says %s%s", r.out, r.talk)
		}
		return nil
	})
}

// TestTwoLabsSideBySide: the same addresses in both, and neither sees the other.
func TestTwoLabsSideBySide(t *testing.T) {
	main := threeServers(t)
	side := ownLab(t, "side", "--servers", "1", "--no-switch")
	if n := strings.Count(side.kubectl(t, "get", "nodes", "-o", "name"), "node/"); n != 1 {
		t.Errorf("lab side has %d nodes", n)
	}
	if n := strings.Count(main.kubectl(t, "get", "nodes", "-o", "name"), "node/"); n != 3 {
		t.Errorf("lab three has %d nodes", n)
	}
	cmd := tests.command("kubectl", "get", "nodes")
	cmd.Env = append(cmd.Env, "KUBECONFIG="+filepath.Join(t.TempDir(), "none"))
	if r := finish(t, cmd); r.code != 2 || !strings.Contains(r.talk, "no cluster is chosen") {
		t.Errorf("with two labs and none chosen: code %d: %s", r.code, r.talk)
	}
}

// TestInotifyLimitIsRaised: a lab comes up whole on a host whose limit of inotify
// instances is too low for it, and takes no more of them than `up` reckons with.
func TestInotifyLimitIsRaised(t *testing.T) {
	afterShared(t)
	used, limit, err := host.Inotify()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, now, err := host.Inotify(); err != nil || host.LimitInotify(max(limit, now)) != nil {
			t.Errorf("the limit is %d, and was %d: %v", now, limit, err)
		}
	})
	if err := host.LimitInotify(used + 10); err != nil {
		t.Fatal(err)
	}
	l := ownLab(t, "limits", "--servers", "1")
	l.awaitReady(t)
	if after, _, err := host.Inotify(); err != nil || after-used > doctor.ServerNeed().Inotify {
		t.Errorf("a server holds %d instances, not %d: %v", after-used, doctor.ServerNeed().Inotify, err)
	}
}

// TestPodNetworkOfSomebodyElse: with the backend none a node waits for the CNI plugin of its owner, the status
// says so, and pods run with it. This cluster has no virtual IP either.
func TestPodNetworkOfSomebodyElse(t *testing.T) {
	besideShared(t)
	const bare = "apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nspec: {servers: 1, network: {backend: none}, endpoint: {type: local}}\nmetadata: {name: bare}\n"
	file := fileOf(t, bare)
	l := ownLab(t, "bare", "-f", file)
	l.awaitFinding(t, "node-not-ready", "cp1", "cni")
	const plugin = `{"cniVersion":"1.0.0","name":"own","plugins":[{"type":"ptp","ipam":{"type":"host-local","ranges":[[{"subnet":"10.244.77.0/24"}]]}}]}`
	l.on(t, "cp1", "sh", "-c", "echo '"+plugin+"' >/etc/cni/net.d/10-own.conflist")
	l.kubectl(t, "wait", "--for=condition=Ready", "node/cp1", "--timeout=60s")
	l.awaitWell(t, 1)
	l.run(t, "image", "import", helloArchive(t, "hello:1"))
	l.kubectl(t, "wait", "--for=create", "serviceaccount/default", "--timeout=60s") // up has run no pod in this lab
	l.kubectl(t, "run", "guest", "--image=hello:1")
	l.kubectl(t, "wait", "--for=condition=Ready", "pod/guest", "--timeout=60s")
	if ip := l.kubectl(t, "get", "pod", "guest", "-o", "jsonpath={.status.podIP}"); !strings.HasPrefix(ip, "10.244.77.") {
		t.Errorf("the pod is at %s: not by the plugin of its owner", ip)
	}
	if has, err := l.holders(t, "cp1"), l.askAt(t, "cp1", addressOf("cp1")); len(has) > 0 || err != nil {
		t.Errorf("the virtual IP is at %q; at the server's own address: %v", has, err)
	}
}
