//go:build lab

package lab_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	discovery "k8s.io/client-go/kubernetes/typed/discovery/v1"
	"k8s.io/client-go/tools/clientcmd"

	"kuorum/internal/pause"
	"kuorum/internal/testnet"
)

// left is how long the Service kubernetes may list an API server that does
// not work, on a busy host; mostly it is a second or two. Upstream's would make it 15 to 25 s.
const left = 10 * time.Second

// led asks what the Service kubernetes lists. It gives up soon: the API server
// that is asked may be the one that is broken.
func (l *lab) led(t *testing.T) func() ([]string, error) {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("", filepath.Join(tests.dir, "labs", l.name, "admin.conf"))
	if err != nil {
		t.Fatal(err)
	}
	config.QPS, config.Timeout = -1, 500*time.Millisecond
	client, err := discovery.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	return func() ([]string, error) {
		slice, err := client.EndpointSlices("default").Get(t.Context(), "kubernetes", metav1.GetOptions{})
		if err != nil {
			return nil, err
		}
		var all []string
		for _, e := range slice.Endpoints {
			all = append(all, e.Addresses...)
		}
		return all, nil
	}
}

// awaitLed waits until the servers' API servers are where the Service leads, and no others.
func (l *lab) awaitLed(t *testing.T, limit time.Duration, servers ...string) {
	t.Helper()
	var want []string
	for _, name := range servers {
		want = append(want, addressOf(name))
	}
	led := l.led(t)
	begin := time.Now()
	eventually(t, limit, func() error {
		if now, err := led(); err != nil || !slices.Equal(now, want) {
			return errors.Join(fmt.Errorf("the Service kubernetes leads to %q", now), err)
		}
		return nil
	})
	t.Logf("the Service kubernetes leads to %q after %v", servers, time.Since(begin).Round(time.Millisecond))
}

// addressOf is that of a server of the shared lab.
func addressOf(server string) string { return "198.18.0.1" + strings.TrimPrefix(server, "cp") }

// TestServiceFollowsTheLiving breaks an API server in each way: it is listed no
// longer, and again when it is back. It is not on the server that leads etcd, since
// without a leader nothing can be written.
func TestServiceFollowsTheLiving(t *testing.T) {
	l := threeServers(t)
	victim := others(l.awaitEtcd(t, "healthy").Leader)[0]
	program := victim + "/kube-apiserver"
	for name, tc := range map[string]struct {
		limit time.Duration
		how   []string
	}{
		"killed":        {left, []string{"fault", "kill", program}},
		"told to end":   {left, []string{"fault", "stop", program}},
		"frozen":        {left, []string{"fault", "pause", program}},
		"without power": {left, []string{"lab", "stop", "--power", victim}},
		"cut off":       {left, []string{"fault", "cut", victim}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Cleanup(func() {
				l.run(t, "fault", "heal", "--all")
				l.run(t, "lab", "start", victim)
				l.awaitReady(t)
			})
			l.awaitReady(t)
			l.awaitLed(t, 15*time.Second, "cp1", "cp2", "cp3")
			l.run(t, tc.how...)
			l.awaitLed(t, tc.limit, others(victim)...)
		})
	}
	l.awaitLed(t, 15*time.Second, "cp1", "cp2", "cp3")
	const want = "198.18.0.11 198.18.0.12 198.18.0.13"
	for kind, path := range map[string]string{"endpointslice": "{.endpoints[*].addresses[0]}", "endpoints": "{.subsets[*].addresses[*].ip}"} {
		if got := l.kubectl(t, "get", kind, "kubernetes", "-o", "jsonpath="+path); got != want {
			t.Errorf("the %s has %q", kind, got)
		}
	}
}

// TestStoppedServerIsOffTheListFirst: pods are led elsewhere before a server that is
// shut down in order stops anything. Its own are told to end last, and have the API even then.
func TestStoppedServerIsOffTheListFirst(t *testing.T) {
	l := threeServers(t)
	const victim = "cp2"
	l.awaitLed(t, 15*time.Second, "cp1", "cp2", "cp3")
	t.Cleanup(func() {
		l.run(t, "lab", "start", victim)
		l.awaitReady(t)
	})
	earlier := l.run(t, "logs", victim, "agent", "--tail", "1") // it has stopped in other tests
	// It tries again, since kube-proxy may have ended before it had the new list.
	const atEnd = `trap 'for try in $(seq 10); do ` + askService + ` --connect-timeout 1 && break; done; echo $?' TERM; sleep 600 & echo here; wait`
	last := testnet.Talk(t, tests.command("-c", l.name, "lab", "console", victim, "--", "sh", "-c", atEnd))
	<-last.Lines
	l.run(t, "lab", "stop", victim)
	if word := <-last.Lines; word != "0" {
		t.Errorf("who asks the API as it is told to end gets the exit code %q; none: the machine has ended first", word)
	}
	l.awaitLed(t, left, "cp1", "cp3")
	log := l.run(t, "logs", victim, "agent", "--tail", "200")
	before, _, stopped := strings.Cut(log[max(0, strings.LastIndex(log, earlier)):], "stopping the node's components")
	_, rest, told := strings.Cut(before, "about to stop, the Service kubernetes leads to these")
	now, _, _ := strings.Cut(rest, "\n")
	if !stopped || !told || strings.Contains(now, addressOf(victim)) || !strings.Contains(now, addressOf("cp1")) {
		t.Errorf("%s has stopped before it was off the list:\n%s", victim, before)
	}
	l.run(t, "lab", "start", victim)
	l.awaitLed(t, 15*time.Second, "cp1", "cp2", "cp3")
}

// helloServes are the nodes of the pods to which the Service hello leads, sorted.
func (l *lab) helloServes(t *testing.T) []string {
	t.Helper()
	const nodes = `jsonpath={.items[*].endpoints[?(@.conditions.ready==true)].nodeName}`
	return slices.Sorted(strings.FieldsSeq(l.kubectl(t, "get", "endpointslices", "-l", "kubernetes.io/service-name=hello", "-o", nodes)))
}

// withoutLoss has the pod of hello on a node ask its Service 20 times a second, each on a new connection, from before change until
// after it. No request may fail.
func (l *lab) withoutLoss(t *testing.T, node string, change func()) {
	t.Helper()
	pod := l.podNetwork(t, node)
	ask := func() error { return pod.get(t.Context(), "hello.default.svc.cluster.local.", "80") }
	eventually(t, left, ask)
	ctx, end := context.WithCancel(t.Context())
	var asking sync.WaitGroup
	defer asking.Wait()
	defer end()
	asking.Go(func() {
		asked := 0
		for ; pause.For(ctx, 50*time.Millisecond); asked++ {
			if err := ask(); err != nil {
				t.Errorf("%s: request %d of the Service fails: %v", time.Now().Format(time.StampMilli), asked, err)
				return
			}
		}
		t.Logf("%d requests of the Service were answered", asked)
	})
	change()
}

// connectPastTheDead connects with a Service that has lost one of three pods, and does not know it. Each SYN is led there with that
// chance: of 90 connections with four SYNs or more one fails, as a rule, where 30 would.
func (n podNetwork) connectPastTheDead(t *testing.T, service string) {
	var late, failed atomic.Int32
	var all sync.WaitGroup
	for range 90 {
		all.Go(func() {
			begun := time.Now()
			if conn, err := n.dialWithin(t.Context(), 9*time.Second, "tcp", service); err != nil || conn.Close() != nil {
				failed.Add(1)
			} else if time.Since(begun) >= time.Second {
				late.Add(1)
			}
		})
	}
	all.Wait()
	if failed.Load() > 8 || late.Load() == 0 {
		t.Errorf("of 90 connections with a Service %d fail, and %d are made at a later try", failed.Load(), late.Load())
	}
}

// TestShutdownCostsServicesNothing: the pod of a server that is shut down leaves its Service first, and is in it again afterwards.
func TestShutdownCostsServicesNothing(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	awaitServes := func(limit time.Duration, want ...string) {
		patiently(t, limit, func() error {
			if nodes := l.helloServes(t); !slices.Equal(nodes, want) {
				return fmt.Errorf("the Service leads to pods on %q", nodes)
			}
			return nil
		})
	}
	awaitServes(left, "cp1", "cp2", "cp3")
	t.Cleanup(func() { l.run(t, "lab", "start", "cp1") })
	l.withoutLoss(t, "cp3", func() {
		l.run(t, "lab", "stop", "cp1")
		if why := l.kubectl(t, "get", "node", "cp1", "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].message}`); why != "node is shutting down" {
			t.Errorf("of a node that was shut down it is said: %s", why)
		}
		l.run(t, "lab", "start", "cp1")
		l.awaitReady(t)
		awaitServes(time.Minute, "cp1", "cp2", "cp3")
	})
}

// TestPodNetworkHeals: whatever somebody removes of a node's network for pods is back within seconds,
// and a connection between pods of the other nodes goes on.
func TestPodNetworkHeals(t *testing.T) {
	l := threeServersBeside(t)
	deployHello(t, l)
	on := func(node string) (name, address string) {
		pod := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName="+node, "-o", "jsonpath={.items[0].metadata.name} {.items[0].status.podIP}"))
		return pod[0], pod[1]
	}
	near, _ := on("cp2")
	far, address := on("cp1")
	const chains = "nft list chain ip kube-proxy services && nft list chain ip6 kube-proxy services && nft list chain ip kube-proxy masquerading && nft list table ip flannel-ipv4 && " +
		"nft list table ip kuorum-dns && nft list table ip kuorum-api && nft list table ip kuorum-loopback && nft list chain ip kuorum-connect postrouting"
	rules := l.on(t, "cp2", "sh", "-c", chains)
	unharmed := l.podNetwork(t, "cp3").keep(t, address+":8080")
	lastRule := func(chain string) string {
		return fmt.Sprintf("nft delete rule %[1]s handle $(nft -a list chain %[1]s | awk '/handle/ {last = $NF} END {print last}')", chain)
	}
	defer l.on(t, "cp2", "sysctl", "-w", "net.ipv4.conf.all.arp_ignore=0")
	for _, damage := range []string{
		// flanneld needs no agent for that, which would wait the longer the more often it happens.
		`agent=$(pgrep -f '^[^ ]*kuorum agent'); kill -STOP $agent; trap "kill -CONT $agent" EXIT; ip link delete flannel.1; ` +
			"timeout 15 sh -c 'until ip link show flannel.1; do sleep 0.1; done'",
		"ip route flush dev flannel.1 proto boot",
		"ip route flush root 10.244.0.0/16 scope host", // those to its own pods
		"ip address flush dev flannel.1",
		"ip neighbour flush dev flannel.1 nud permanent",
		"bridge fdb show dev flannel.1 | while read mac _ to _; do bridge fdb delete $mac dev flannel.1 dst $to; done",
		"nft flush ruleset",
		"nft flush table ip kube-proxy\\; flush table ip flannel-ipv4\\; flush chain ip kuorum-dns output\\; flush table ip kuorum-loopback", // before the agent has seen them again
		"nft flush ruleset; pkill -KILL -f '^[^ ]*kuorum agent'",
		lastRule("ip kube-proxy masquerading") + "; " + lastRule("ip flannel-ipv4 postrtg"),
		"rm /etc/cni/net.d/00-kuorum.conflist",
		"ip address delete 169.254.20.10/32 dev lo",
		"sysctl -w net.ipv4.ip_forward=0",
		"echo 2 | tee /proc/sys/net/ipv4/conf/all/arp_ignore /proc/sys/net/ipv4/conf/veth*/arp_ignore; ip neighbour flush to 10.244.0.0/16; ip -all netns exec ip neighbour flush all",
	} {
		t.Run(damage, func(t *testing.T) {
			l.on(t, "cp2", "sh", "-ec", damage)
			begun := time.Now()
			unharmed(t)
			defer unharmed(t)
			eventually(t, 15*time.Second, func() error {
				for from, url := range map[string]string{near: "http://" + address + ":8080", far: "http://hello"} {
					if r := try(t, "-c", l.name, "kubectl", "exec", from, "--", "/hello", "get", url); r.code != 0 {
						return fmt.Errorf("%s does not reach %s: %s", from, url, r.talk)
					}
				}
				// Nothing is left to be mended, also where packets find another way.
				links := l.on(t, "cp2", "sh", "-c", "ip route show dev flannel.1 | grep -c via; ip neighbour show dev flannel.1 nud permanent | wc -l; ls /etc/cni/net.d; ip -o address show dev lo | grep -c 169.254.20.10; cat /proc/sys/net/ipv4/ip_forward; ip -4 -o address show dev flannel.1 | wc -l")
				if got, want := strings.Fields(links), []string{"2", "2", "00-kuorum.conflist", "1", "1", "1"}; !slices.Equal(got, want) {
					return fmt.Errorf("routes, neighbours, the CNI configuration, the DNS address, forwarding and the link's address are %v, want %v", got, want)
				}
				if r := try(t, "-c", l.name, "lab", "console", "cp2", "--", "sh", "-c", chains); r.out != rules {
					return fmt.Errorf("the rules are\n%s%s\nand were\n%s", r.out, r.talk, rules)
				}
				return nil
			})
			t.Logf("whole again after %v", time.Since(begun).Round(time.Second/10))
		})
	}
}

// TestPodsOutliveRestarts: no request fails, and a connection between nodes goes on, while all agents, API servers and members of etcd are killed and start again.
func TestPodsOutliveRestarts(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	address := l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName=cp3", "-o", "jsonpath={.items[0].status.podIP}")
	unharmed := l.podNetwork(t, "cp1").keep(t, address+":8080")
	l.withoutLoss(t, "cp1", func() {
		for _, node := range []string{"cp1", "cp2", "cp3"} {
			l.on(t, node, "sh", "-ec", "pkill -KILL -f '^[^ ]*kuorum agent'; pkill -KILL -x kube-apiserver; pkill -KILL -x etcd")
		}
		unharmed(t)
		l.awaitReady(t)
	})
	unharmed(t)
}

// TestPodsNeedNoControlPlane: they find and reach each other while no agent, API server or etcd does anything. A firewall that is
// reloaded meanwhile does not cost them their way out, also where flanneld has just started. Routes come back too.
func TestPodsNeedNoControlPlane(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	pod, flannel := l.podNetwork(t, "cp1"), l.on(t, "cp3", "pgrep", "-x", "flanneld")
	reach := func() error { return pod.get(t.Context(), "hello.default.svc.cluster.local.", "80") }
	eventually(t, left, reach)
	t.Cleanup(func() {
		l.run(t, "fault", "heal", "--all")
		l.awaitReady(t)
	})
	for _, still := range []string{"cp1/agent", "cp2/agent", "cp1/kube-apiserver", "cp2/kube-apiserver", "cp3/kube-apiserver", "cp1/etcd", "cp2/etcd", "cp3/etcd"} {
		l.run(t, "fault", "pause", still)
	}
	reaches := func() {
		if err := reach(); err != nil {
			t.Fatalf("a pod does not reach its Service: %v", err)
		}
	}
	mended := func(damage, whole string, meanwhile func()) {
		t.Helper()
		l.on(t, "cp3", "sh", "-c", damage)
		patiently(t, 15*time.Second, func() error {
			meanwhile()
			if r := l.tryOn(t, "cp3", "sh", "-c", whole); r.code != 0 {
				return fmt.Errorf("after %q this fails: %s\n%s", damage, whole, r.talk)
			}
			return nil
		})
	}
	const reload, masquerades = "nft delete table ip flannel-ipv4", "nft list chain ip flannel-ipv4 postrtg | grep masquerade"
	mended(reload, masquerades, reaches)
	mended("ip route flush dev flannel.1 proto boot", "ip route show dev flannel.1 | grep -c via | grep -x 2", func() {})
	if now := l.on(t, "cp3", "pgrep", "-x", "flanneld"); now != flannel {
		t.Error("flannel was started anew, which ends its tunnel where the kernel has no WireGuard")
	}
	mended(reload+"; pkill -KILL -x flanneld", masquerades, reaches)
	l.run(t, "fault", "pause", "cp3/agent")
	for range 30 { // each of three pods has its turn
		reaches()
	}
}
