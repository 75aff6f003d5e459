//go:build lab

package netpolicy

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/host"
	"kuorum/internal/nftable"
	"kuorum/internal/testnet"
)

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"serve": serve, "ask": ask, "hear": hear, "say": say, "forget": forgetConnections}))
}

func commit(t testing.TB, n testnet.Namespace, x nftable.Transaction) {
	t.Helper()
	if err := x.Commit(n.Descriptor()); err != nil {
		t.Fatalf("%v\nin\n%.2000s", err, x)
	}
}

// load is by nft.
func load(t testing.TB, n testnet.Namespace, script string) {
	t.Helper()
	cmd := n.Command(t.Context(), "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("nft: %v: %.2000s\nin\n%s", err, out, script)
	}
}

// listed is what nft shows of our table, which has sets and chains in the order in which they were made.
func listed(t *testing.T, n testnet.Namespace) []string {
	t.Helper()
	text, err := n.Command(t.Context(), "nft", "list", "ruleset").Output()
	if err != nil {
		t.Fatal(err)
	}
	header, body, _ := strings.Cut(strings.TrimSuffix(string(text), "\n}\n"), "\n")
	return append([]string{header}, slices.Sorted(strings.SplitSeq(body, "\n\n"))...)
}

// TestRealChange loads many worlds, one after the other. The kernel takes each step, and has the same as where
// nft loaded the words for the last one as a whole.
func TestRealChange(t *testing.T) {
	for _, f := range []Family{IPv4Only, IPv6} {
		d := dice{rand.New(rand.NewPCG(2, 2)), f}
		changed, replaced := testnet.New(t).Namespace, testnet.New(t).Namespace
		var before Rules
		c := d.cluster()
		for range 150 {
			c = d.next(c)
			r := Compile(c.world(t), f, Rules{})
			if err := r.Whole().Try(changed.Descriptor()); err != nil {
				t.Fatalf("%v\nin\n%s", err, r.Whole())
			}
			commit(t, changed, r.Change(before))
			load(t, replaced, r.Whole().String())
			if diff := cmp.Diff(listed(t, replaced), listed(t, changed)); diff != "" {
				t.Fatalf("the table (-by nft +by steps):\n%s\nafter\n%s", diff, r.Change(before))
			}
			if uses, err := f.Table().Uses(changed.Descriptor()); uses != r.Uses() || err != nil {
				t.Fatalf("the kernel counts %d uses (%v), want %d, in\n%s", uses, err, r.Uses(), r.Whole())
			}
			before = r
		}
	}
}

// TestRealManyElements: 1,500 pods come at once, and go. That is more than a socket sends by itself.
func TestRealManyElements(t *testing.T) {
	w := large(2500)
	w.Policies = w.Policies[:100]
	many := Compile(w, IPv4Only, Rules{})
	w.Pods = w.Pods[:1000]
	few := Compile(w, IPv4Only, Rules{})
	changed, replaced := testnet.New(t).Namespace, testnet.New(t).Namespace
	commit(t, changed, few.Whole())
	for _, r := range [][2]Rules{{few, many}, {many, few}} {
		commit(t, changed, r[1].Change(r[0]))
		load(t, replaced, r[1].Whole().String())
		if !slices.Equal(listed(t, replaced), listed(t, changed)) {
			t.Fatal("the table is not as nft makes it")
		}
	}
}

// serve answers what it hears at ports such as tcp:80.
func serve(ports []string) error {
	for _, port := range ports {
		network, number, _ := strings.Cut(port, ":")
		if network == "udp" {
			conn, err := net.ListenPacket(network, ":"+number)
			if err != nil {
				return err
			}
			go func() {
				heard := make([]byte, 100)
				for {
					n, from, err := conn.ReadFrom(heard)
					if err != nil {
						return
					}
					_, _ = conn.WriteTo(heard[:n], from)
				}
			}()
			continue
		}
		ln, err := net.Listen(network, ":"+number)
		if err != nil {
			return err
		}
		go func() {
			for {
				conn, err := ln.Accept()
				if err != nil {
					return
				}
				go func() { _, _ = io.Copy(conn, conn) }()
			}
		}()
	}
	fmt.Fprintln(os.Stdout, "ready")
	select {}
}

// ask connects stdin and stdout with a port of an address, such as tcp 192.0.2.1:80.
func ask(args []string) error {
	conn, err := net.Dial(args[0], args[1])
	if err != nil {
		return err
	}
	go func() { _, _ = io.Copy(conn, os.Stdin) }()
	_, err = io.Copy(os.Stdout, conn)
	return err
}

// answered is whether one who is asked already answers once more.
func answered(c *testnet.Child, within time.Duration) bool {
	fmt.Fprintln(c.In, "hello")
	return c.Next(within) == "hello"
}

// expect asks by new connections, such as "client tcp 10.79.0.1:80". An answer may take long on a busy machine; that
// there is none is believed sooner.
func expect(t *testing.T, machines map[string]testnet.Namespace, answers map[string]bool) {
	t.Helper()
	for question, want := range answers {
		within := 700 * time.Millisecond
		if want {
			within = 20 * time.Second
		}
		words := strings.Fields(question)
		c := testnet.Talk(t, machines[words[0]].Role("ask", words[1:]...))
		if got := answered(c, within); got != want {
			t.Errorf("%s is answered: %v, want %v", question, got, want)
		}
		testnet.End(c.Cmd)
	}
}

// beside is who has an address at a link of a node.
type beside struct{ link, address string }

// node is a machine with pods, each at a link of its own as the CNI plugin ptp makes it, and a Service like kube-proxy's
// that leads to the first of them. The map has the node too, and the others by their links.
func node(t *testing.T, pods []Pod, others ...beside) map[string]testnet.Namespace {
	t.Helper()
	sw := testnet.New(t)
	machines := map[string]testnet.Namespace{"node": sw.Namespace}
	sw.Run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.default.rp_filter=0")
	for _, p := range pods {
		others = append(others, beside{"veth-" + p.Name, p.Address.String()})
	}
	for _, b := range others {
		m := sw.Machine(b.link, b.address+"/32", "fe80::2/64")
		m.Cut() // from the switch: what is sent is the node's now
		m.Run("ip", "route", "add", "default", "via", "169.254.1.1", "dev", testnet.Link, "onlink")
		sw.Run("ip", "address", "add", "169.254.1.1/32", "dev", m.Port)
		sw.Run("ip", "address", "add", "fe80::1/64", "dev", m.Port, "nodad")
		sw.Run("ip", "route", "add", b.address, "dev", m.Port, "scope", "host")
		machines[strings.TrimPrefix(b.link, "veth-")] = m.Namespace
	}
	load(t, sw.Namespace, fmt.Sprintf(`table ip services {
		chain to { type nat hook prerouting priority dstnat; ip daddr 10.96.0.1 dnat to %[1]s; }
		chain from { type nat hook postrouting priority srcnat; ip saddr %[1]s ip daddr %[1]s masquerade; }
	}`, pods[0].Address))
	return machines
}

// TestRealPackets: what rules say happens to packets, but to those of connections that are there already.
func TestRealPackets(t *testing.T) {
	web, client := Selector{MatchLabels: map[string]string{"app": "web"}}, Selector{MatchLabels: map[string]string{"app": "client"}}
	w := World{Pods: []Pod{
		{Namespace: "shop", Name: "web", Labels: web.MatchLabels, Address: netip.MustParseAddr("10.79.0.1"), Here: true, Ports: []NamedPort{{"http", "TCP", 8080}}},
		{Namespace: "shop", Name: "client", Labels: client.MatchLabels, Address: netip.MustParseAddr("10.79.0.2"), Here: true},
		{Namespace: "blog", Name: "stranger", Labels: client.MatchLabels, Address: netip.MustParseAddr("10.79.0.3"), Here: true},
	}}
	machines := node(t, w.Pods)
	for _, n := range []testnet.Namespace{machines["node"], machines["web"]} {
		if got := testnet.Talk(t, n.Role("serve", "tcp:8080", "tcp:9000", "tcp:9002", "tcp:9003", "udp:53", "udp:54")).Next(20 * time.Second); got != "ready" {
			t.Fatalf("the server says %q", got)
		}
	}
	expect(t, machines, map[string]bool{
		"client tcp 10.79.0.1:8080": true, "stranger tcp 10.79.0.1:8080": true, "stranger tcp 10.79.0.1:9003": true,
		"stranger udp 10.79.0.1:53": true, "client udp 10.79.0.1:54": true, "client tcp 169.254.1.1:8080": true,
		"client tcp [fe80::1%eth0]:8080": true, "client tcp 10.96.0.1:8080": true, "web tcp 10.96.0.1:8080": true,
	})

	w.Policies = []Policy{{Metadata{Namespace: "shop", Name: "web"}, PolicySpec{PodSelector: web, PolicyTypes: []string{"Ingress"}, Ingress: []Rule{
		{From: []Peer{{PodSelector: &client}}, Ports: []Port{{Port: "http"}, {Protocol: "UDP", Port: 53.0}}},
		{From: []Peer{{IPBlock: &IPBlock{"10.79.0.0/24", []string{"10.79.0.2/32"}}}}, Ports: []Port{{Port: 9000.0, EndPort: 9002}}},
	}}}}
	some := Compile(w, IPv4Only, Rules{})
	commit(t, machines["node"], some.Change(Rules{}))
	expect(t, machines, map[string]bool{
		"client tcp 10.79.0.1:8080": true, "stranger tcp 10.79.0.1:8080": false, // a named port, for pods of the namespace
		"client udp 10.79.0.1:53": true, "stranger udp 10.79.0.1:53": false, "client udp 10.79.0.1:54": false,
		"stranger tcp 10.79.0.1:9000": true, "stranger tcp 10.79.0.1:9002": true, "stranger tcp 10.79.0.1:9003": false, // a range of ports
		"client tcp 10.79.0.1:9000": false,                                                                      // the exception of a block
		"client tcp 10.96.0.1:8080": true, "stranger tcp 10.96.0.1:8080": false, "web tcp 10.96.0.1:8080": true, // by a Service
		"node tcp 10.79.0.1:9003": true, "client tcp 169.254.1.1:8080": true,
	})

	old := testnet.Talk(t, machines["client"].Role("ask", "tcp", "10.79.0.1:8080"))
	if !answered(old, 20*time.Second) {
		t.Fatal("there is no connection to keep")
	}
	w.Policies = []Policy{{Metadata{Namespace: "shop", Name: "nothing"}, PolicySpec{PolicyTypes: []string{"Ingress", "Egress"}}}}
	commit(t, machines["node"], Compile(w, IPv4Only, Rules{}).Change(some))
	expect(t, machines, map[string]bool{
		"client tcp 10.79.0.1:8080": false, "client tcp 169.254.1.1:8080": false, "stranger tcp 169.254.1.1:8080": true, // the node itself
		"client tcp [fe80::1%eth0]:8080": false, "node tcp 10.79.0.1:8080": true, "web tcp 10.96.0.1:8080": true,
	})
	if !answered(old, 20*time.Second) {
		t.Error("a policy ends a connection that was there before")
	}
}

func forgetConnections(args []string) error {
	var addresses []netip.Addr
	for _, a := range args {
		addresses = append(addresses, netip.MustParseAddr(a))
	}
	return host.ForgetConnections(addresses...)
}

// TestRealFormerConnections: what a pod has begun or answered lets packets through to whoever has its address later, whatever the
// policies, until the kernel is told to forget it.
func TestRealFormerConnections(t *testing.T) {
	for _, tc := range []struct {
		family               Family
		node                 func(*testing.T, []Pod) map[string]testnet.Namespace
		server, client, told string // the last is what the client takes the server for
	}{
		{IPv4Only, func(t *testing.T, pods []Pod) map[string]testnet.Namespace { return node(t, pods) }, "10.79.0.1", "10.79.0.2", "10.96.0.1:53"},
		{IPv6, nodeSix, "fd00:79::1", "fd00:79::2", "[fd00:79::1]:53"},
	} {
		w := World{Policies: []Policy{{}}, Pods: []Pod{
			{Namespace: "shop", Name: "server", Address: netip.MustParseAddr(tc.server), Here: true},
			{Namespace: "blog", Name: "client", Address: netip.MustParseAddr(tc.client), Here: true},
		}}
		machines := tc.node(t, w.Pods)
		if got := testnet.Talk(t, machines["server"].Role("serve", "udp:53")).Next(20 * time.Second); got != "ready" {
			t.Fatalf("the server says %q", got)
		}
		open := Compile(w, tc.family, Rules{})
		w.Policies = []Policy{{Metadata{Namespace: "shop", Name: "nothing"}, PolicySpec{PolicyTypes: []string{"Ingress"}}}}
		forget := func(addresses ...string) {
			if out, err := machines["node"].Role("forget", addresses...).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
		for _, end := range []string{tc.server, tc.client} {
			commit(t, machines["node"], open.Whole())
			c := testnet.Talk(t, machines["client"].Role("ask", "udp", tc.told))
			if !answered(c, 20*time.Second) {
				t.Fatal("there is no connection to forget")
			}
			commit(t, machines["node"], Compile(w, tc.family, open).Change(open))
			if forget("10.79.0.9", "fd00:79::9"); !answered(c, 20*time.Second) {
				t.Errorf("the connection to %s has gone with those of others", tc.told)
			}
			if forget("10.79.0.9", end); answered(c, 700*time.Millisecond) {
				t.Errorf("the connection to %s has outlived %s", tc.told, end)
			}
		}
	}
}

// hear prints what comes to a port of UDP.
func hear(args []string) error {
	conn, err := net.ListenPacket("udp", args[0])
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stdout, "ready")
	heard := make([]byte, 100)
	for {
		n, _, err := conn.ReadFrom(heard)
		if err != nil {
			return err
		}
		fmt.Fprintln(os.Stdout, string(heard[:n]))
	}
}

// say sends a word by UDP, from one address to another with its port.
func say(args []string) error {
	from := net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(args[1]), 0))
	conn, err := (&net.Dialer{LocalAddr: from}).Dial("udp", args[2])
	if err != nil {
		return err
	}
	_, err = conn.Write([]byte(args[0]))
	return err
}

// TestRealForgery: a pod that writes another source address than its own reaches nobody, from a machine without any pod that
// a policy selects too. Otherwise it would escape its own policies, and be whom those of others let in.
func TestRealForgery(t *testing.T) {
	w := World{Pods: []Pod{
		{Namespace: "shop", Name: "web", Address: netip.MustParseAddr("10.79.0.1"), Here: true},
		{Namespace: "shop", Name: "forger", Address: netip.MustParseAddr("10.79.0.2"), Here: true},
		{Namespace: "shop", Name: "other", Address: netip.MustParseAddr("10.79.0.3"), Here: true},
	}}
	machines := node(t, w.Pods)
	w.Policies = []Policy{{Metadata{Namespace: "elsewhere", Name: "none"}, PolicySpec{PolicyTypes: []string{"Ingress"}}}}
	commit(t, machines["node"], Compile(w, IPv4Only, Rules{}).Whole())
	forger := machines["forger"]
	for _, address := range []string{"10.79.0.3", "203.0.113.1"} {
		forger.Run("ip", "address", "add", address+"/32", "dev", "lo")
	}
	nobody := machines["other"] // has no address, as before DHCP
	nobody.Run("ip", "address", "flush", "dev", testnet.Link)
	nobody.Run("ip", "route", "add", "255.255.255.255", "dev", testnet.Link)
	for name, to := range map[string]string{"node": "169.254.1.1:53", "web": "10.79.0.1:53"} {
		ear := testnet.Talk(t, machines[name].Role("hear", ":53"))
		if got := ear.Next(20 * time.Second); got != "ready" {
			t.Fatalf("%s says %q", name, got)
		}
		for _, word := range []*exec.Cmd{
			nobody.Role("say", "nobody", "0.0.0.0", "255.255.255.255:53"),
			forger.Role("say", "10.79.0.3", "10.79.0.3", to), forger.Role("say", "203.0.113.1", "203.0.113.1", to),
			forger.Role("say", "itself", "10.79.0.2", to),
		} {
			if out, err := word.CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
		if got := ear.Next(20 * time.Second); got != "itself" {
			t.Errorf("%s hears %q", name, got)
		}
	}
}

// TestRealOverlay: a machine believes the source address of what comes out of VXLAN, so no pod may send anything to that port of one.
// For all else the port is like any other, as it is everywhere in a network without VXLAN.
func TestRealOverlay(t *testing.T) {
	w := World{
		Pods:     []Pod{{Name: "web", Address: netip.MustParseAddr("10.79.0.1")}, {Name: "forger", Address: netip.MustParseAddr("10.79.0.2")}},
		Policies: []Policy{{}},
	}
	// The links of the machine's own network and of the overlay are what counts here, not what carries them.
	machines := node(t, w.Pods, beside{"wire", "192.0.2.2"}, beside{"flannel.1", "10.79.1.1"})
	load(t, machines["node"], `table ip more { chain to {
		type nat hook prerouting priority dstnat; ip daddr 10.96.0.3 udp dport 53 dnat to 192.0.2.2:8472;
	}; }`)
	for _, name := range []string{"node", "web", "wire", "flannel.1"} {
		if got := testnet.Talk(t, machines[name].Role("serve", "udp:8472")).Next(20 * time.Second); got != "ready" {
			t.Fatalf("the server says %q", got)
		}
	}
	var before Rules
	for _, w.VXLAN = range []uint16{0, 8472} {
		r := Compile(w, IPv4Only, before)
		commit(t, machines["node"], r.Change(before))
		before = r
		open := w.VXLAN == 0
		expect(t, machines, map[string]bool{
			"forger udp 169.254.1.1:8472": open, "forger udp 192.0.2.2:8472": open, // its own machine, and another
			"forger udp 10.96.0.3:53":        open,                                                                       // that by a Service
			"flannel.1 udp 169.254.1.1:8472": open,                                                                       // a pod of another machine
			"wire udp 169.254.1.1:8472":      true,                                                                       // another machine itself
			"forger udp 10.79.0.1:8472":      true, "forger udp 10.79.1.1:8472": true, "forger udp 10.96.0.1:8472": true, // pods, and their Service
		})
	}
}

// TestRealManyExceptions are no one rule: the kernel takes 128 expressions for that.
func TestRealManyExceptions(t *testing.T) {
	var except []string
	for i := range 130 {
		except = append(except, fmt.Sprintf("100.64.%d.0/26", i), "100.64.0.0/26")
	}
	w := World{
		Pods: []Pod{{Namespace: "shop", Name: "web", Address: netip.MustParseAddr("10.79.0.1"), Here: true}},
		Policies: []Policy{{Metadata{Namespace: "shop", Name: "out"}, PolicySpec{
			PolicyTypes: []string{"Egress"}, Egress: []Rule{{To: []Peer{{IPBlock: &IPBlock{"0.0.0.0/0", except}}}}},
		}}},
	}
	commit(t, testnet.New(t).Namespace, Compile(w, IPv4Only, Rules{}).Whole())
}
