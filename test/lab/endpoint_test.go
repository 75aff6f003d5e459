//go:build lab

package lab_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/ipv4"
	"k8s.io/client-go/rest"

	"kuorum/internal/endpoint"
	"kuorum/internal/vrrp"
)

const (
	virtualIP  = "198.18.0.254"
	virtualAPI = virtualIP + ":6443"
)

// holders are the machines that have the virtual IP on a link, and so tell their
// neighbours.
func (l *lab) holders(t *testing.T, among ...string) []string {
	t.Helper()
	var has []string
	for _, name := range among {
		if strings.Contains(l.on(t, name, "ip", "-brief", "-4", "address", "show", "dev", "eth0"), virtualIP+"/") {
			has = append(has, name)
		}
	}
	return has
}

// holder is the one machine that has it.
func (l *lab) holder(t *testing.T, among ...string) string {
	t.Helper()
	var has []string
	eventually(t, 10*time.Second, func() error {
		if has = l.holders(t, among...); len(has) != 1 {
			return fmt.Errorf("the virtual IP is at %q", has)
		}
		return nil
	})
	return has[0]
}

// ask asks the API for its readiness at the virtual IP, from a machine.
func (l *lab) ask(t *testing.T, machine string) error {
	t.Helper()
	return l.askAt(t, machine, virtualIP)
}

func (l *lab) askAt(t *testing.T, machine, address string) error {
	t.Helper()
	r := try(t, "-c", l.name, "lab", "console", machine, "--", "curl", "-sS", "--max-time", "3", "--cacert", "/etc/kuorum/pki/ca.crt", "https://"+net.JoinHostPort(address, "6443")+"/readyz")
	if r.out != "ok" {
		return fmt.Errorf("the API at %s says %q: %s", address, r.out, r.talk)
	}
	return nil
}

// TestVirtualIPFollowsTheLiving: when its holder loses its power another server has
// it, at once and alone, and keeps it when the first is back; the commands say so.
func TestVirtualIPFollowsTheLiving(t *testing.T) {
	l := threeServers(t)
	all := []string{"cp1", "cp2", "cp3"}
	first := l.holder(t, all...)
	if err := l.ask(t, others(first)[0]); err != nil {
		t.Fatal(err)
	}
	rest := others(first)
	l.run(t, "leader", "move", "etcd", rest[0]) // no API server is ready during an election
	l.run(t, "lab", "stop", "--power", first)
	t.Cleanup(func() { l.run(t, "lab", "start", first) })
	start := time.Now()
	eventually(t, 5*time.Second, func() error { return l.ask(t, rest[0]) })
	t.Logf("the API answers at the virtual IP after %v, as the commands take it", time.Since(start).Round(time.Millisecond))
	second := l.holder(t, rest...)
	since := time.Now()
	if err := l.ask(t, second); err != nil {
		t.Errorf("from its holder: %v", err)
	}
	l.run(t, "lab", "start", first)
	l.awaitReady(t)
	// For want of a processor a holder may be silent for too long, and one of both may say so; nobody else takes it.
	for _, c := range l.pastHolders(t, since) {
		if c.From == second && !strings.Contains(c.Why, "heard nothing") && !strings.Contains(c.Why, "was stopped for") {
			t.Errorf("%s took the virtual IP from %s, which is well: %s", c.To, c.From, c.Why)
		}
	}
	if second = l.holder(t, all...); second == first {
		second = rest[0]
		l.run(t, "leader", "move", "vip", second)
	}
	if out := l.run(t, "leader"); !strings.Contains(out, "vip") || !strings.Contains(out[strings.Index(out, "vip"):], second) {
		t.Errorf("kuorum leader says\n%s", out)
	}

	l.run(t, "leader", "move", "vip", first)
	if now := l.holder(t, all...); now != first {
		t.Errorf("moved to %s, and it is at %s", first, now)
	}
	// The former holder still had the address for a moment, for its own processes too.
	asking := "for i in $(seq 40); do curl -sS --max-time 3 --cacert /etc/kuorum/pki/ca.crt https://" + virtualIP + ":6443/readyz || exit 1; done"
	if r := l.tryOn(t, second, "sh", "-c", asking); r.out != strings.Repeat("ok", 40) {
		t.Errorf("from its former holder the API says %q: %s", r.out, r.talk)
	}
	if r := try(t, "-c", l.name, "leader", "move", "vip", first); r.code != 0 || !strings.Contains(r.talk, "already") {
		t.Errorf("moving it where it is ends with %d: %s", r.code, r.talk)
	}
	if r := try(t, "-c", l.name, "leader", "move", "vip", "cp9"); r.code != 2 {
		t.Errorf("moving it to nobody ends with %d: %s", r.code, r.talk)
	}
}

// TestVirtualIPNeedsNoQuorum: the last server alone holds it, and gives it to
// nobody while all come back; a server that stops in order hands it over.
func TestVirtualIPNeedsNoQuorum(t *testing.T) {
	l := threeServers(t)
	holder := l.holder(t, "cp1", "cp2", "cp3")
	last := others(holder)[0]
	gone := others(last)
	t.Cleanup(func() {
		for _, name := range gone {
			l.run(t, "lab", "start", "--wait=false", name)
		}
		l.awaitReady(t)
	})
	for _, name := range gone {
		l.run(t, "lab", "stop", "--power", "--force-quorum-loss", name)
	}
	if at := l.holder(t, last); at != last {
		t.Errorf("without a quorum the virtual IP is at %q", at)
	}
	for _, name := range gone {
		l.run(t, "lab", "start", "--wait=false", name)
	}
	l.awaitReady(t)
	eventually(t, 10*time.Second, func() error { return l.ask(t, "cp1") })
	holder = l.holder(t, "cp1", "cp2", "cp3")
	l.run(t, "lab", "reboot", holder)
	if now := l.holder(t, "cp1", "cp2", "cp3"); now == holder {
		t.Errorf("%s was rebooted and holds the virtual IP as before", holder)
	}
}

// TestBalancersRestartTogether: the balancers of all servers die at once, and with them
// the virtual IP. What they led to goes on, and so do clients, after a moment.
func TestBalancersRestartTogether(t *testing.T) {
	l := threeServers(t)
	l.awaitReady(t)
	defer l.sparesContainers(t)()
	before := map[string]map[string]int{}
	for _, name := range others("") {
		before[name] = l.pids(t, name)
	}
	holders := l.watchHolders(t, others("")...)
	w, end := l.underWritesAt(t, virtualAPI, "balancers")
	w.goesOn(t)
	var all sync.WaitGroup
	for _, name := range others("") {
		all.Go(func() {
			if r := try(t, "-c", l.name, "fault", "kill", name+"/endpoint"); r.code != 0 {
				t.Errorf("the balancer of %s is not killed: %s", name, r.talk)
			}
		})
	}
	all.Wait()
	have := w.count()
	eventually(t, 10*time.Second, func() error { return atLeast(w, have+10) })
	l.holder(t, "cp1", "cp2", "cp3")
	l.awaitReady(t)
	end()
	holders.oneAtATime(t, others("")...)
	for _, name := range others("") {
		for program, pid := range l.pids(t, name) {
			if was := before[name][program]; (was != pid) != (program == "endpoint") {
				t.Errorf("%s of %s was process %d and is %d", program, name, was, pid)
			}
		}
	}
}

// TestVirtualIPIsAtOnePlace looks all the time at all servers while the holder is
// killed, frozen, stopped and cut off, and finds it twice for a moment only, but for a server
// that cannot know: one that is frozen or cut off.
func TestVirtualIPIsAtOnePlace(t *testing.T) {
	l := threeServers(t)
	silent := "heard nothing from the active router"
	why := map[string]string{"kill": silent, "stop": "shut down", "pause": silent, "cut": silent}
	for _, how := range [][]string{{"fault", "kill", "%s/endpoint"}, {"fault", "stop", "%s/endpoint"}, {"fault", "pause", "%s"}, {"fault", "cut", "%s"}} {
		holder := l.holder(t, "cp1", "cp2", "cp3")
		args := slices.Clone(how)
		args[2] = fmt.Sprintf(args[2], holder)
		t.Run(how[1], func(t *testing.T) {
			t.Cleanup(func() {
				l.run(t, "fault", "heal", "--all")
				l.awaitReady(t)
				l.holder(t, "cp1", "cp2", "cp3")
			})
			rest := others(holder)
			l.run(t, "leader", "move", "etcd", rest[0]) // no API server is ready during an election
			knowing := rest
			if strings.Contains(args[2], "/") {
				knowing = others("")
			}
			holders := l.watchHolders(t, knowing...)
			l.run(t, args...)
			eventually(t, 5*time.Second, func() error { return l.ask(t, rest[0]) })
			for range 10 { // the address answers again: that is settled
				if has := l.holders(t, rest...); len(has) > 1 {
					t.Errorf("the virtual IP is at %q", has)
				}
			}
			l.awaitChange(t, "vip", change{From: holder, Why: why[how[1]]})
			l.holder(t, knowing...)
			holders.oneAtATime(t, knowing...)
		})
	}
}

// TestBusyServersKeepTheVirtualIP: where each server has more to do than it can, its balancer gets no processor for
// seconds, and the address stays where it is.
func TestBusyServersKeepTheVirtualIP(t *testing.T) {
	l := threeServers(t)
	all := []string{"cp1", "cp2", "cp3"}
	l.holder(t, all...)
	begun := time.Now()
	var busy sync.WaitGroup
	for _, name := range all {
		busy.Go(func() {
			l.run(t, "lab", "console", name, "--", "sh", "-c", "for i in $(seq 8); do timeout 20 sh -c 'while :; do :; done' & done; wait")
		})
	}
	busy.Wait()
	if turns := l.pastHolders(t, begun); len(turns) > 0 {
		t.Errorf("the virtual IP moved: %+v", turns)
	}
	l.awaitReady(t)
}

// TestTroubleOfAllMovesNoVirtualIP: while all of etcd stands still each balancer finds out at another time that no API
// server works, and none would serve the holder's clients better.
func TestTroubleOfAllMovesNoVirtualIP(t *testing.T) {
	l := threeServers(t)
	all := []string{"cp1", "cp2", "cp3"}
	l.awaitReady(t)
	l.holder(t, all...)
	begun := time.Now()
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	for _, name := range all {
		l.run(t, "fault", "pause", name+"/etcd")
	}
	eventually(t, 20*time.Second, func() error {
		for _, name := range all {
			if says := l.on(t, name, "curl", "-sS", "http://127.0.0.1:6442/healthz"); !strings.HasPrefix(says, "no backend") {
				return fmt.Errorf("the balancer of %s says %q", name, says)
			}
		}
		return nil
	})
	l.run(t, "fault", "heal", "--all")
	l.awaitReady(t)
	if turns := l.pastHolders(t, begun); len(turns) > 0 {
		t.Errorf("the virtual IP moved: %+v", turns)
	}
}

// TestBalancersSeeAPIServersWork: they read one object and watch another, for which they wait behind nobody, and may do nothing else.
func TestBalancersSeeAPIServersWork(t *testing.T) {
	l := threeServers(t)
	l.awaitReady(t)
	get := func(path string) []string {
		return strings.Fields(l.on(t, "cp1", "curl", "-sS", "-o", "/dev/null", "-w", "%{http_code} %header{x-kubernetes-pf-flowschema-uid}",
			"--cacert", "/etc/kuorum/pki/ca.crt", "--cert", "/etc/kuorum/pki/endpoint.crt", "--key", "/etc/kuorum/pki/endpoint.key",
			"https://"+virtualIP+":6443/api/v1/"+path))
	}
	want := []string{"200", l.kubectl(t, "get", "flowschema", "kuorum-endpoint", "-o", "jsonpath={.metadata.uid}")}
	for _, path := range []string{"namespaces/default", strings.TrimPrefix(endpoint.LeaderWatch, "/api/v1/") + "&timeoutSeconds=1"} {
		if got := get(path); !slices.Equal(got, want) {
			t.Errorf("of %s a balancer is told %q, want %q", path, got, want)
		}
	}
	for _, other := range []string{"namespaces/kube-system", "namespaces", "secrets"} {
		if got := get(other); got[0] != "403" {
			t.Errorf("a balancer may read %s: %q", other, got)
		}
	}
}

// TestClientsReturnToAnAPIServer that is back, though they have connections with the others that work.
func TestClientsReturnToAnAPIServer(t *testing.T) {
	l := threeServers(t)
	t.Cleanup(func() {
		l.run(t, "fault", "heal", "--all")
		l.awaitReady(t)
	})
	l.run(t, "fault", "pause", "cp2/kube-apiserver")
	l.awaitLed(t, 2*left, "cp1", "cp3")
	network := podNetwork(fmt.Sprintf("/proc/%d/ns/net", l.machine(t, "cp1").PID))
	clients := make([]rest.Interface, 12)
	for i := range clients {
		clients[i] = l.clientIn(t, network).RESTClient()
		eventually(t, left, func() error { _, err := whoAnswers(t.Context(), clients[i]); return err })
	}
	l.run(t, "fault", "heal", "--all")
	l.awaitLed(t, 4*left, "cp1", "cp2", "cp3")
	returned, asked := map[rest.Interface]bool{}, 0
	for end := time.Now().Add(time.Minute); len(returned) < len(clients)/3; asked++ {
		client := clients[asked%len(clients)]
		server, err := whoAnswers(t.Context(), client)
		if strings.Contains(server, addressOf("cp2")+":") {
			returned[client] = true
		}
		if time.Now().After(end) {
			t.Fatalf("after %d requests %d of %d clients have come to cp2; the last answer is %s, %v", asked, len(returned), len(clients), server, err)
		}
	}
	t.Logf("a third of the clients have come to it after %d requests of each", asked/len(clients))
}

// whoAnswers is a text with the address of the API server that a client is connected with.
func whoAnswers(ctx context.Context, client rest.Interface) (string, error) {
	text, err := client.Get().AbsPath("/api").Throttle(nil).Timeout(2 * time.Second).DoRaw(ctx)
	return string(text), err
}

// TestPodsSpeakNoVRRP: an advertisement that a pod forges moves nothing, and does not leave its node. It would in the node's name,
// and conntrack would lead to the pod, as answers, all that the other server advertises from then on.
func TestPodsSpeakNoVRRP(t *testing.T) {
	const vrrpProtocol = "ip4:112"
	l := threeServers(t)
	deployHello(t, l)
	holder := l.holder(t, "cp1", "cp2", "cp3")
	before := l.leads(t)["vip"]
	node := others(holder)[0]
	pod, neighbour := l.podNetwork(t, node), podNetwork("/proc/"+l.switchPID(t)+"/ns/net")
	forged := vrrp.Advertisement{VRID: 51, Priority: 254, Interval: time.Second, Addresses: []netip.Addr{netip.MustParseAddr(virtualIP)}}
	advertised, control := neighbour.mustDial(t, vrrpProtocol, addressOf(node)), neighbour.mustDial(t, "ip4:udp", addressOf(node))
	for _, to := range []string{addressOf("cp1"), addressOf("cp2"), addressOf("cp3"), theirAddress} {
		conn := pod.mustDial(t, vrrpProtocol, to)
		data, err := forged.Marshal(netip.MustParseAddr(addressOf(node)), netip.MustParseAddr(to))
		err = errors.Join(err, ipv4.NewConn(conn).SetTTL(255))
		if _, unsent := conn.Write(data); err != nil || unsent != nil {
			t.Fatal(err, unsent)
		}
	}
	if _, err := pod.mustDial(t, "udp", theirAddress+":9").Write([]byte("after those")); err != nil || !hears(control, 5*time.Second) {
		t.Fatal("nothing of the pod comes to a neighbour in its node's name:", err)
	}
	if hears(advertised, 100*time.Millisecond) {
		t.Errorf("a pod speaks VRRP as %s", node)
	}
	if after := l.leads(t)["vip"]; after.Leader != holder || !after.Since.Equal(before.Since) {
		t.Errorf("the virtual IP was %+v, and is %+v", before, after)
	}
}

// podsSpeakNoVRRPv6 is TestPodsSpeakNoVRRP for the other family. The rule does not read what they say.
func (l *lab) podsSpeakNoVRRPv6(t *testing.T) {
	const node, theirs = "2001:2::c612:b", "2001:2::c612:1"
	pod, neighbour := l.podNetwork(t, "cp1"), podNetwork("/proc/"+l.switchPID(t)+"/ns/net")
	advertised, control := neighbour.mustDial(t, "ip6:112", node), neighbour.mustDial(t, "ip6:udp", node)
	if _, err := pod.mustDial(t, "ip6:112", theirs).Write([]byte("forged")); err != nil {
		t.Fatal(err)
	}
	if _, err := pod.mustDial(t, "udp", net.JoinHostPort(theirs, "9")).Write([]byte("after that")); err != nil || !hears(control, 5*time.Second) {
		t.Fatal("nothing of the pod comes to a neighbour in its node's name:", err)
	}
	if hears(advertised, 100*time.Millisecond) {
		t.Error("a pod speaks VRRP as cp1")
	}
}

// mustDial is for a connection that lasts as long as the test.
func (n podNetwork) mustDial(t *testing.T, kind, address string) net.Conn {
	t.Helper()
	conn, err := n.dial(t.Context(), kind, address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func hears(conn net.Conn, within time.Duration) bool {
	_ = conn.SetReadDeadline(time.Now().Add(within))
	_, err := conn.Read(make([]byte, 1500))
	return err == nil
}
