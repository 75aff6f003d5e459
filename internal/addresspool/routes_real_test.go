//go:build lab

package addresspool

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
	"kuorum/internal/testnet"
)

// A Service with the policy Local, which has a pod in the network of each node.
const (
	aLocalService = `{"apiVersion":"v1","kind":"Service","metadata":{"name":"local","namespace":"default","resourceVersion":"1","uid":"b"},
		"spec":{"type":"LoadBalancer","clusterIP":"10.96.0.8","clusterIPs":["10.96.0.8","fd96::8"],"ipFamilies":["IPv4","IPv6"],"externalTrafficPolicy":"Local","internalTrafficPolicy":"Cluster",
		"healthCheckNodePort":32000,"ports":[{"name":"t","protocol":"TCP","port":80,"nodePort":30081},{"name":"u","protocol":"UDP","port":80,"nodePort":30081}]},
		"status":{"loadBalancer":{"ingress":[{"ip":"10.77.0.102","ipMode":"VIP"},{"ip":"fd77::102","ipMode":"VIP"}]}}}`
	itsLocalPod = `{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","metadata":{"name":"local-1","namespace":"default","resourceVersion":"1","labels":{"kubernetes.io/service-name":"local"}},
		"addressType":"IPv4","endpoints":[{"addresses":[%q],"nodeName":"node","conditions":{"ready":true}}],"ports":[{"name":"t","protocol":"TCP","port":8081},{"name":"u","protocol":"UDP","port":8081}]}`
)

// unready has a node fail the health checks of that Service.
const unready = "table inet unready { chain in { type filter hook input priority 0; tcp dport 32000 reject with tcp reset; }; }"

// siteAPI tells a director of that Service, and of the nodes of a site.
type siteAPI struct{}

func (siteAPI) Follow(ctx context.Context, path string, heed func(kubeapi.Event)) {
	objects := []string{aService, aLocalService}
	if path == nodesPath {
		objects = []string{nodeWith("10.77.0.11"), nodeWith("10.77.0.12"), nodeWith("10.77.0.13")}
	}
	for i, object := range objects {
		heed(kubeapi.Event{Kind: kubeapi.Put, Name: strconv.Itoa(i), Object: []byte(object)})
	}
	heed(kubeapi.Event{Kind: kubeapi.Synced})
	<-ctx.Done()
}

// localPod answers each line, by TCP and UDP, with its name, the client's address and that line.
func localPod(args []string) error {
	answer := func(client net.Addr, line string) []byte {
		return fmt.Appendln(nil, args[0], netip.MustParseAddrPort(client.String()).Addr(), line)
	}
	packets, err := (&net.ListenConfig{}).ListenPacket(context.Background(), "udp", ":8081")
	if err != nil {
		return err
	}
	go func() {
		for line := make([]byte, 1<<16); ; {
			if n, client, err := packets.ReadFrom(line); err == nil {
				_, _ = packets.WriteTo(answer(client, strings.TrimSpace(string(line[:n]))), client)
			}
		}
	}()
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", ":8081")
	for err == nil {
		var conn net.Conn
		if conn, err = listener.Accept(); err == nil {
			go func() {
				defer func() { _ = conn.Close() }()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					_, _ = conn.Write(answer(conn.RemoteAddr(), lines.Text()))
				}
			}()
		}
	}
	return err
}

// ask says a line, and returns the number of the node whose pod answers it whole, and has seen the client's own address.
func ask(conn net.Conn, line string, within time.Duration) (node int, err error) {
	_ = conn.SetDeadline(time.Now().Add(within))
	if _, err := fmt.Fprintln(conn, line); err != nil {
		return 0, err
	}
	said, err := bufio.NewReaderSize(conn, 1<<16).ReadString('\n')
	if err != nil {
		return 0, err
	}
	name, rest, _ := strings.Cut(said, " ")
	if rest != fmt.Sprintln(netip.MustParseAddrPort(conn.LocalAddr().String()).Addr(), line) {
		return 0, fmt.Errorf("%s is answered with %.40q", conn.LocalAddr(), said)
	}
	return strconv.Atoi(name)
}

// connect makes 30 connections with the Service, of which each gets its answer to a line. They are by the nodes that they have reached.
func (s *site) connect(client *os.File, network, line string) (map[int][]net.Conn, error) {
	conns := map[int][]net.Conn{}
	for range 30 {
		limited, cancel := context.WithTimeout(s.t.Context(), 300*time.Millisecond)
		conn, err := host.DialIn(limited, client, network, netip.AddrPortFrom(s.local, 80).String())
		if cancel(); err != nil {
			return nil, err
		}
		s.t.Cleanup(func() { _ = conn.Close() })
		node, err := ask(conn, line, time.Second)
		if err != nil {
			return nil, err
		}
		conns[node] = append(conns[node], conn)
	}
	return conns, nil
}

// reaches waits until connect reaches those nodes and no others.
func (s *site) reaches(client *os.File, network, line string, nodes []int, when string) map[int][]net.Conn {
	s.t.Helper()
	for begin := time.Now(); ; pause.For(s.t.Context(), 50*time.Millisecond) {
		conns, err := s.connect(client, network, line)
		got := slices.Sorted(maps.Keys(conns))
		if slices.Equal(got, nodes) {
			s.t.Logf("%s: after %v", when, time.Since(begin).Round(time.Millisecond))
			return conns
		}
		if time.Since(begin) > 15*time.Second {
			s.t.Fatalf("%s: clients reach the nodes %v, want %v (%v); the addresses are at %v", when, got, nodes, err, s.holders())
		}
	}
}

// moves fails unless a client has a connection again within 3 s.
func (s *site) moves(client *os.File) {
	s.t.Helper()
	for begin := time.Now(); time.Since(begin) < 3*time.Second; pause.For(s.t.Context(), 10*time.Millisecond) {
		limited, cancel := context.WithTimeout(s.t.Context(), 100*time.Millisecond)
		conn, err := host.DialIn(limited, client, "tcp", netip.AddrPortFrom(s.local, 80).String())
		if cancel(); err == nil {
			s.t.Logf("%s has moved after %v", s.local, time.Since(begin).Round(time.Millisecond))
			_ = conn.Close()
			return
		}
	}
	s.t.Errorf("%s has not moved within 3 s: it is at %v", s.local, s.holders())
}

// goOn fails unless the connections still are with that node.
func (s *site) goOn(conns []net.Conn, node int, when string) {
	s.t.Helper()
	for _, conn := range conns {
		if got, err := ask(conn, "again", 10*time.Second); err != nil || got != node {
			s.t.Fatalf("%s a connection with node %d has node %d: %v", when, node, got, err)
		}
	}
}

// behindRouter is a client to which packets of 1280 bytes come, and no longer ones.
func (s *site) behindRouter() *testnet.Machine {
	router := s.sw.Machine("router", "10.77.0.1/24", "10.78.0.1/24", "fd77::1/64", "fd78::1/64")
	far := s.sw.Machine("far", "10.78.0.9/24", "fd78::9/64")
	router.Run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
	router.Run("nft", "table inet quiet { chain out { type filter hook output priority 0; icmp type redirect drop; icmpv6 type nd-redirect drop; }; }")
	both := func(m *testnet.Machine, command string) { m.Run("sh", "-c", command+" && "+six(command)) }
	both(router, "ip route add 10.78.0.9 mtu lock 1280 dev "+testnet.Link)
	both(far, "ip route add default via 10.78.0.1")
	for _, m := range s.nodes {
		both(m, "ip route add default via 10.77.0.1")
	}
	return far
}

// TestRealLocalService: with the policy Local the pods of all nodes get clients, and see their addresses. Connections stay with a
// node that gets no new ones, and with all others when the holder dies.
func TestRealLocalService(t *testing.T) {
	for _, local := range []string{"10.77.0.102", "fd77::102"} {
		t.Run(local, func(t *testing.T) {
			t.Parallel()
			localServiceAt(t, parse(local))
		})
	}
}

func localServiceAt(t *testing.T, local netip.Addr) {
	s, all := newSite(t, 3, parse("fd77::102")), []int{0, 1, 2}
	s.local = local
	for i, m := range s.nodes {
		testnet.Start(t, m.Role("local", strconv.Itoa(i)))
	}
	client, long := s.client.File(), strings.Repeat("x", 20_000)
	without := func(node int) []int { return slices.Delete(slices.Clone(all), node, node+1) }
	s.answers(20*time.Second, "at first")
	s.reaches(client, "tcp", "hello", all, "by TCP")
	s.reaches(client, "udp", long, all, "by UDP, in fragments")
	s.reaches(s.behindRouter().File(), "tcp", long, all, "by a way for short packets")
	holder := s.holder()
	if _, err := host.DialIn(t.Context(), client, "tcp", netip.AddrPortFrom(local, 7000).String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("at a port that is not the Service's: %v", err)
	}

	for _, node := range []int{holder, without(holder)[0]} {
		before := s.reaches(client, "tcp", "hello", all, "while all nodes have pods")
		s.nodes[node].Run("nft", unready)
		meanwhile := s.reaches(client, "tcp", "hello", without(node), fmt.Sprintf("while node %d has none, and %d the addresses", node, holder))
		s.goOn(before[node], node, "while it gets no new ones")
		s.nodes[node].Run("nft", "delete table inet unready")
		s.reaches(client, "tcp", "hello", all, "when it has a pod again")
		for other, conns := range meanwhile {
			s.goOn(conns, other, "when another has its share again")
		}
	}

	holder = s.holder() // one that was fit later than the first may have taken over
	s.nodes[holder].Run("nft", spell(local, "flush chain $ip "+routesTable+" share"))
	s.reaches(client, "tcp", "hello", all, "when some rules were removed")
	s.nodes[holder].Run("nft", spell(local, "delete table $ip "+routesTable))
	before := s.reaches(client, "tcp", "hello", all, "when the rules were removed")
	for _, m := range s.nodes { // the others hear of changes later
		for begin := time.Now(); strings.Count(m.Run("nft", spell(local, "list table $ip "+routesTable)), "limit rate") != 2; pause.For(t.Context(), 100*time.Millisecond) {
			if time.Since(begin) > 6*standby*checkEvery {
				t.Fatal("a node without the addresses does not know of both others")
			}
		}
	}
	s.nodes[holder].Cut()
	s.moves(client)
	s.reaches(client, "tcp", "hello", without(holder), "when the holder was dead")
	for _, node := range without(holder) {
		s.goOn(before[node], node, "when the holder was dead")
	}
	next := slices.DeleteFunc(s.holders(), func(node int) bool { return node == holder })[0]
	other := 0 + 1 + 2 - holder - next
	s.nodes[other].Run("nft", unready)
	s.reaches(client, "tcp", "hello", []int{next}, "when the next holder alone had pods")
	s.goOn(before[other], other, "after two changes")
}

// TestRealHoldersThatDisagree: two that have an address, and send to each other, do so with no packet for ever.
func TestRealHoldersThatDisagree(t *testing.T) {
	sw := testnet.New(t)
	client, a, b := sw.Machine("client", "10.77.0.9/24"), parse("10.77.0.11"), parse("10.77.0.12")
	for own, other := range map[netip.Addr]netip.Addr{a: b, b: a} {
		m := sw.Machine(own.String(), own.String()+"/24", "10.77.0.102/32")
		service := local{address: parse("10.77.0.102"), ports: []string{"udp . 80"}}
		m.Run("nft", routeRules(own, netip.MustParsePrefix("10.244.0.0/16"), []route{{service, []netip.Addr{other}}}))
	}
	conn, err := host.DialIn(t.Context(), client.File(), "udp", "10.77.0.102:80")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if _, err := ask(conn, "hello", 5*time.Second); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("no node has kept the packet, and said that nobody listens: %v", err)
	}
}

// checkOnce checks the health at a URL as a director does, prints what it has found, and lives on.
func checkOnce(args []string) error {
	fmt.Println(newDirector(aPlace(), slog.Default()).answers(context.Background(), args[0]))
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

// TestRealSilentPortLeavesNoSocket: with two checks a second, those that the kernel tries for two minutes would be hundreds for each Service.
func TestRealSilentPortLeavesNoSocket(t *testing.T) {
	t.Parallel()
	sw := testnet.New(t)
	holder, node := sw.Machine("holder", "10.77.0.11/24"), sw.Machine("node", "10.77.0.12/24")
	node.Run("nft", strings.Replace(unready, "reject with tcp reset", "drop", 1))
	if found := testnet.Talk(t, holder.Role("check", "http://10.77.0.12:32000/")).Next(30 * time.Second); found != "false" {
		t.Fatalf("the check has found %q", found)
	}
	for begun := time.Now(); ; pause.For(t.Context(), 100*time.Millisecond) {
		left := holder.Run("ss", "--no-header", "--tcp", "state", "syn-sent")
		if left == "" {
			return
		}
		if time.Since(begun) > 10*time.Second {
			t.Fatalf("it goes on to connect:\n%s", left)
		}
	}
}
