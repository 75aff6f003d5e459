//go:build lab

package podnet

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/pause"
	"kuorum/internal/testnet"
)

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"pod": bePod, "tables": keepTables, "bypasses": bypassTwice}))
}

func bePod([]string) error {
	ln, err := net.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	return testnet.Echo(ln)
}

func network(timeout time.Duration) cluster.Network {
	return cluster.Network{
		Nodes: "198.18.0.0/24", Pods: "10.244.0.0/16", IPv6: cluster.IPv6{Nodes: "2001:2::/64", Pods: "fd44::/56"},
		ConnectTimeout: cluster.Duration(timeout),
	}
}

// keepTables has a connect timeout for its argument. It prints its log, and "looked" after each look.
func keepTables(args []string) error {
	timeout, err := time.ParseDuration(args[0])
	if err != nil {
		return err
	}
	tablesOf(timeout).Run(context.Background())
	return nil
}

func tablesOf(timeout time.Duration) *Tables {
	return &Tables{
		ProxyHealth: netip.MustParseAddrPort("198.18.0.1:10256"), APIService: "10.96.0.1", Balancer: netip.MustParseAddrPort("198.18.0.1:6443"),
		DNSService: "10.96.0.10", DNS: "169.254.20.10", Network: network(timeout), Log: slog.New(slog.NewTextHandler(os.Stdout, nil)),
		Restore: func() error { _, err := fmt.Println("looked"); return err },
	}
}

// bypassTwice tells whether the API is led to the balancer when the first of two bypasses has ended, and at the look after the end of the second has failed.
func bypassTwice([]string) error {
	ctx, tables := context.Background(), tablesOf(time.Second)
	tables.Log = slog.New(slog.DiscardHandler)
	tell := func() error {
		rules, err := host.Nft(ctx, "", "list", "table", "ip", "kuorum-api")
		fmt.Println("to the balancer:", strings.Contains(rules, "dnat"))
		return err
	}
	failing, fail := context.WithCancel(ctx)
	var ends []func()
	tables.Restore = func() error {
		if ends != nil {
			return tell()
		}
		ends = []func(){tables.Bypass(ctx), tables.Bypass(failing)}
		ends[0]()
		fail()
		defer ends[1]()
		return tell()
	}
	tables.Run(ctx)
	return nil
}

func TestRealBypassesEnd(t *testing.T) {
	t.Parallel()
	agent := testnet.Talk(t, testnet.New(t).Machine("node", "198.18.0.1/24").Role("bypasses"))
	hear(t, agent, "to the balancer: false")
	hear(t, agent, "to the balancer: true")
}

func hear(t *testing.T, c *testnet.Child, want string) {
	t.Helper()
	if line := c.Next(30 * time.Second); !strings.Contains(line, want) {
		t.Fatalf("%q says %q, want %q", c.Args, line, want)
	}
}

// services are as kube-proxy has them, but for the order: the first choice of each is an endpoint that says nothing, the next nine are one that lives.
const services = `table inet services {
	chain output {
		type nat hook output priority -100
		ip daddr 10.96.0.2 dnat ip to numgen inc mod 10 map { 0 : 10.244.1.9, 1-9 : 10.244.1.2 }
		ip daddr 10.96.0.3 dnat ip to numgen inc mod 10 map { 0 : 198.18.0.9, 1-9 : 198.18.0.2 }
		ip daddr 10.96.0.4 dnat ip to numgen inc mod 10 map { 0 : 192.0.2.9, 1-9 : 10.244.1.2 }
		ip6 daddr fd96::2 dnat ip6 to numgen inc mod 10 map { 0 : fd44::9, 1-9 : fd44::2 }
	}
	chain postrouting { type nat hook postrouting priority 100; ct status dnat masquerade fully-random; }
}`

// nodeOfServices has had an agent with each of those connect timeouts.
func nodeOfServices(t *testing.T, timeouts ...string) *testnet.Machine {
	t.Helper()
	sw := testnet.New(t)
	node := sw.Machine("node", "198.18.0.1/24", "2001:2::1/64", "fe80::1/64")
	far := sw.Machine("far", "198.18.0.2/24", "2001:2::2/64", "10.244.1.2/32", "fd44::2/128")
	far.Run("sysctl", "-w", "net.ipv4.ip_forward=0") // it drops what is for others
	hear(t, testnet.Talk(t, far.Role("pod")), "ready")
	for to, via := range map[string]string{"0.0.0.0/0": "198.18.0.2", "198.18.0.9": "198.18.0.2", "::/0": "2001:2::2"} {
		node.Run("ip", "route", "add", to, "via", via)
	}
	far.Run("ip", "route", "add", "blackhole", "fd44::9")
	node.Run("nft", services)
	for _, timeout := range timeouts {
		agent := testnet.Talk(t, node.Role("tables", timeout))
		hear(t, agent, "looked")
		testnet.End(agent.Cmd)
	}
	return node
}

// dialTime is how long a client tries: three SYNs or more if it is to hear nothing, and enough for a busy computer if it is to be answered.
func dialTime(answered bool) time.Duration {
	if answered {
		return 10 * time.Second // conntrack by itself forgets a SYN after two minutes
	}
	return 4 * time.Second
}

func TestRealSilentEndpoints(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		service  string
		timeouts []string
		connects bool
	}{
		"a pod":                          {"10.96.0.2", []string{"1s"}, true},
		"a pod of IPv6":                  {"fd96::2", []string{"1s"}, true},
		"a pod in its node's network":    {"10.96.0.3", []string{"1s"}, true},
		"one outside of the cluster":     {"10.96.0.4", []string{"1s"}, false},
		"without the rules":              {"10.96.0.2", nil, false},
		"a later agent's timeout counts": {"10.96.0.2", []string{"1s", "1s", "2m"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node := nodeOfServices(t, c.timeouts...)
			ctx, cancel := context.WithTimeout(t.Context(), dialTime(c.connects))
			defer cancel()
			begun := time.Now()
			conn, err := host.DialIn(ctx, node.File(), "tcp", net.JoinHostPort(c.service, "80"))
			if connects := err == nil && conn.Close() == nil; connects != c.connects || time.Since(begun) < time.Second {
				t.Errorf("after %v the client has %v, and its node\n%s", time.Since(begun), err, node.Run("sh", "-c", "cat /proc/net/nf_conntrack; ip neighbour; nft list ruleset"))
			}
		})
	}
}

// TestRealAnsweredConnectionsStay for as long as kube-proxy has all others.
func TestRealAnsweredConnectionsStay(t *testing.T) {
	t.Parallel()
	node := nodeOfServices(t, "1s")
	conn, err := host.DialIn(t.Context(), node.File(), "tcp", "10.96.0.2:80")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	pause.For(t.Context(), 2*time.Second) // it is idle for longer than the connect timeout
	if known := node.Run("cat", "/proc/net/nf_conntrack"); !regexp.MustCompile(` 863\d\d ESTABLISHED \S+ dst=10.96.0.2 `).MatchString(known) {
		t.Errorf("it has not a day:\n%s", known)
	}
}

// TestRealKernelWithoutTimeouts has the rules for DNS all the same, and its log says once what it lacks.
func TestRealKernelWithoutTimeouts(t *testing.T) {
	t.Parallel()
	if err := TryConnectTimeout(t.Context(), network(time.Second)); err != nil {
		t.Errorf("doctor finds fault with this kernel: %v", err)
	}
	program, err := host.Program("nft")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "nft"), []byte("#!/bin/sh\nsed 's/ct timeout/ct unknown/' | "+program+` "$@"`), 0o700); err != nil {
		t.Fatal(err)
	}
	node := testnet.New(t)
	cmd := node.Role("tables", "1s")
	cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH")}
	agent := testnet.Talk(t, cmd)
	for _, want := range []string{"CONFIG_NF_CONNTRACK_TIMEOUT", "looked", "looked"} {
		hear(t, agent, want)
	}
	if rules := node.Run("nft", "list", "ruleset"); !strings.Contains(rules, "dnat to 169.254.20.10") {
		t.Errorf("the rules are\n%s", rules)
	}
}

// TestRealResolverOutlivesAFlush: one that keeps its socket has asked while the rules were away, and the kernel remembers where that went.
func TestRealResolverOutlivesAFlush(t *testing.T) {
	t.Parallel()
	node := nodeOfServices(t)
	conn, err := host.DialIn(t.Context(), node.File(), "udp", "10.96.0.10:53")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	ask := func(want string) {
		t.Helper()
		_, err := conn.Write([]byte("?"))
		if known := node.Run("cat", "/proc/net/nf_conntrack"); err != nil || !strings.Contains(known, "src="+want+" ") {
			t.Errorf("the question has not gone to %s (%v):\n%s", want, err, known)
		}
	}
	ask("10.96.0.10")
	hear(t, testnet.Talk(t, node.Role("tables", "1s")), "looked")
	ask("169.254.20.10")
}

// TestRealOnlyDNSAtItsAddress: a NetworkPolicy that lets a pod speak with all pods must not let it to its node's sshd.
func TestRealOnlyDNSAtItsAddress(t *testing.T) {
	t.Parallel()
	sw := testnet.New(t)
	node, pod := sw.Machine("node", "10.244.1.1/24", "169.254.20.10/32"), sw.Machine("pod", "10.244.1.2/24")
	pod.Run("ip", "route", "add", "default", "via", "10.244.1.1")
	hear(t, testnet.Talk(t, node.Role("pod")), "ready")
	hear(t, testnet.Talk(t, node.Role("tables", "1s")), "looked")
	for to, want := range map[string]string{"10.244.1.1:80": "<nil>", "169.254.20.10:53": "refused", "169.254.20.10:80": "timeout"} {
		ctx, cancel := context.WithTimeout(t.Context(), dialTime(want != "timeout"))
		conn, err := host.DialIn(ctx, pod.File(), "tcp", to)
		cancel()
		if err == nil {
			err = conn.Close()
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", to, err, want)
		}
	}
}
