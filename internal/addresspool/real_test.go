//go:build lab

package addresspool

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/pause"
	"kuorum/internal/testnet"
)

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"check": checkOnce, "hold": holdPlace, "api": serveAPI, "serve": serve, "get": get, "local": localPod}))
}

func holdPlace(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	place, err := ReadPlace(args[0])
	if err == nil {
		place.Hold(ctx, siteAPI{}, nil, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	}
	return err
}

// serve says its word at an address, to whoever asks by HTTP.
func serve(args []string) error {
	return http.ListenAndServe(args[0], http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, args[1]) })) //nolint:gosec // a test
}

// get prints what is said at a URL, or why nothing is.
func get(args []string) error {
	client := http.Client{Timeout: 300 * time.Millisecond}
	resp, err := client.Get(args[0])
	if err != nil {
		fmt.Println(err)
		return nil
	}
	_, err = io.Copy(os.Stdout, resp.Body)
	return err
}

// The API of one Service, as kube-proxy asks for it. Its pod is a machine.
const (
	aService = `{"apiVersion":"v1","kind":"Service","metadata":{"name":"web","namespace":"default","resourceVersion":"1","uid":"a"},
		"spec":{"type":"LoadBalancer","clusterIP":"10.96.0.9","clusterIPs":["10.96.0.9"],"ipFamilies":["IPv4"],"externalTrafficPolicy":"Cluster","internalTrafficPolicy":"Cluster",
		"ports":[{"name":"http","protocol":"TCP","port":80,"targetPort":8080,"nodePort":30080}]},"status":{"loadBalancer":{"ingress":[{"ip":"10.77.0.100","ipMode":"VIP"}]}}}`
	itsPods = `{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","metadata":{"name":"web-1","namespace":"default","resourceVersion":"1","labels":{"kubernetes.io/service-name":"web"}},
		"addressType":"IPv4","endpoints":[{"addresses":["10.77.0.50"],"conditions":{"ready":true}}],"ports":[{"name":"http","protocol":"TCP","port":8080}]}`
	itsNode = `{"apiVersion":"v1","kind":"Node","metadata":{"name":"node","resourceVersion":"1"},"status":{"addresses":[{"type":"InternalIP","address":%q},{"type":"InternalIP","address":%q}]}}`
)

// six is a text with the site's addresses of IPv6 for those of IPv4.
func six(text string) string {
	return strings.NewReplacer("10.77.0.", "fd77::", "10.78.0.", "fd78::", "/24", "/64", "/32", "/128", "IPv4", "IPv6", "local-1", "local-6").Replace(text)
}

func nodeWith(address string) string { return fmt.Sprintf(itsNode, address, six(address)) }

func serveAPI(args []string) error {
	node, local := nodeWith(args[0]), fmt.Sprintf(itsLocalPod, args[0])
	kinds := map[string][2]string{
		"/api/v1/nodes": {`"v1","kind":"NodeList"`, node}, "/api/v1/services": {`"v1","kind":"ServiceList"`, aService + "," + aLocalService},
		"/apis/discovery.k8s.io/v1/endpointslices": {`"discovery.k8s.io/v1","kind":"EndpointSliceList"`, itsPods + "," + local + "," + six(local)},
		"/apis/networking.k8s.io/v1/servicecidrs":  {`"networking.k8s.io/v1","kind":"ServiceCIDRList"`, ""},
	}
	return http.ListenAndServe("127.0.0.1:8001", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { //nolint:gosec // a test
		w.Header().Set("Content-Type", "application/json")
		kind, known := kinds[r.URL.Path]
		switch {
		case r.URL.Path == "/api/v1/nodes/node":
			fmt.Fprint(w, node)
		case !known, r.URL.Query().Get("sendInitialEvents") != "":
			http.Error(w, `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Invalid","code":422}`, http.StatusUnprocessableEntity)
		case r.URL.Query().Get("watch") != "":
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		default:
			fmt.Fprintf(w, `{"apiVersion":%s,"metadata":{"resourceVersion":"1"},"items":[%s]}`, kind[0], kind[1])
		}
	}))
}

// site is nodes with kube-proxy and their Place, a machine that is a pod, and one that is a client.
type site struct {
	t       *testing.T
	sw      *testnet.Switch
	nodes   []*testnet.Machine
	holding []*exec.Cmd
	client  *testnet.Machine
	all     []netip.Addr
	local   netip.Addr // where clients look for the Service with the policy Local
}

// newSite has a pool of so many addresses of IPv4, and more.
func newSite(t *testing.T, size int, more ...netip.Addr) *site {
	t.Helper()
	proxy, err := filepath.Abs(bundle + "kube-proxy")
	if err != nil {
		t.Fatal(err)
	}
	sw, dir := testnet.New(t), t.TempDir()
	s := &site{t: t, sw: sw, all: more, client: sw.Machine("client", "10.77.0.9/24", "fd77::9/64")}
	testnet.Start(t, sw.Machine("pod", "10.77.0.50/24").Role("serve", ":8080", "the pod"))
	for i := range size {
		s.all = append(s.all, netip.AddrFrom4([4]byte{10, 77, 0, byte(100 + i)}))
	}
	for i := range 3 {
		own := fmt.Sprintf("10.77.0.%d", i+11)
		m := sw.Machine(fmt.Sprint("node", i), own+"/24", six(own+"/24"))
		m.Run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
		write := func(name, text string) string {
			path := filepath.Join(dir, fmt.Sprint(i, name))
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			return path
		}
		kubeconfig := write("proxy.conf", `{"apiVersion":"v1","kind":"Config","current-context":"a","contexts":[{"name":"a","context":{"cluster":"a"}}],
			"clusters":[{"name":"a","cluster":{"server":"http://127.0.0.1:8001"}}]}`)
		config := write("proxy.yaml", fmt.Sprintf(`apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
bindAddress: %[1]s
healthzBindAddress: %[1]s:10256
metricsBindAddress: 127.0.0.1:10249
clusterCIDR: 10.244.0.0/16,fd00:10::/56
hostnameOverride: node
clientConnection: {kubeconfig: %[2]s, contentType: application/json}
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
`, own, kubeconfig))
		testnet.Start(t, m.Role("api", own))
		testnet.Start(t, m.Role("serve", ":7000", "the node"))
		kubeProxy := m.Command(t.Context(), proxy, "--config="+config)
		log, err := os.Create(filepath.Join(dir, fmt.Sprint(i, "proxy.log")))
		if err != nil {
			t.Fatal(err)
		}
		kubeProxy.Stderr = log
		t.Cleanup(func() {
			if text, err := os.ReadFile(log.Name()); err == nil && t.Failed() {
				t.Logf("kube-proxy of %s:\n%s", own, text)
			}
		})
		testnet.Start(t, kubeProxy)
		s.join(m, Place{Own: netip.MustParseAddr(own), Priority: uint8(150 + i), Health: []string{"http://" + own + ":10256/livez"}})
	}
	return s
}

// join has a machine hold the site's addresses in its turn.
func (s *site) join(m *testnet.Machine, place Place) {
	s.t.Helper()
	s.joinUntil("state=backup", m, place) // it hears the others from then on
}

// joinUntil returns when the machine has logged those words.
func (s *site) joinUntil(words string, m *testnet.Machine, place Place) {
	s.t.Helper()
	place.Addresses, place.ID = s.all, 52
	place.Nodes, place.Pods = netip.MustParsePrefix("10.77.0.0/24"), netip.MustParsePrefix("10.244.0.0/16")
	place.Nodes6, place.Pods6 = netip.MustParsePrefix("fd77::/64"), netip.MustParsePrefix("fd00:10::/56")
	path := filepath.Join(s.t.TempDir(), "place.json")
	text, err := json.Marshal(place)
	if err == nil {
		err = os.WriteFile(path, text, 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	hold := m.Role("hold", path)
	testnet.StartUntil(s.t, hold, words)
	s.nodes, s.holding = append(s.nodes, m), append(s.holding, hold)
}

// holders are the nodes that have all addresses.
func (s *site) holders() []int {
	var holders []int
	for i, m := range s.nodes {
		have := m.Run("ip", "-o", "address", "show", "dev", testnet.Link)
		if !slices.ContainsFunc(s.all, func(a netip.Addr) bool { return !strings.Contains(have, fmt.Sprintf(" %s/%d", a, a.BitLen())) }) {
			holders = append(holders, i)
		}
	}
	return holders
}

func (s *site) says(m *testnet.Machine, url string) string {
	out, err := m.Role("get", url).Output()
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// hears asks at a URL until the answer has the word: a busy computer may be too slow for the first.
func (s *site) hears(m *testnet.Machine, url, word, who string) {
	s.t.Helper()
	said := s.says(m, url)
	for begin := time.Now(); !strings.Contains(said, word); said = s.says(m, url) {
		if time.Since(begin) > 20*time.Second {
			s.t.Errorf("%s asks %s, and hears %s instead of %s", who, url, said, word)
			return
		}
	}
}

// answers waits until the pod answers the client at the address of the Service, and returns when it did.
func (s *site) answers(limit time.Duration, when string) {
	s.t.Helper()
	begin := time.Now()
	for {
		said := s.says(s.client, "http://10.77.0.100")
		if said == "the pod" {
			break
		}
		if time.Since(begin) > limit+5*time.Second {
			s.t.Fatalf("%s: %s, and the addresses are at %v", when, said, s.holders())
		}
		pause.For(s.t.Context(), 20*time.Millisecond)
	}
	took := time.Since(begin)
	s.t.Logf("%s: the Service answers after %v", when, took.Round(time.Millisecond))
	if took > limit {
		s.t.Errorf("%s: it took %v", when, took)
	}
}

// holder waits until one node alone has the addresses.
func (s *site) holder() int {
	s.t.Helper()
	for begin := time.Now(); ; pause.For(s.t.Context(), 20*time.Millisecond) {
		now := s.holders()
		if len(now) == 1 {
			return now[0]
		}
		if time.Since(begin) > 10*time.Second {
			s.t.Fatalf("the addresses are at %v", now)
		}
	}
}

// TestRealHolders: a Service answers at its address wherever that is, by the rules of kube-proxy, and nothing
// else does there. The addresses of a node that is dead are elsewhere within three seconds, those of one that
// stops within one, however many they are.
func TestRealHolders(t *testing.T) {
	s := newSite(t, 150)
	s.answers(20*time.Second, "at first")
	first := s.holder()
	for i, m := range s.nodes {
		s.hears(m, "http://10.77.0.100", "the pod", fmt.Sprintf("node %d, while the addresses are at %d,", i, first))
	}
	for _, url := range []string{"http://10.77.0.100:7000", "http://10.77.0.101:7000", "http://10.77.0.101"} {
		s.hears(s.client, url, "refused", "the client")
	}
	s.hears(s.client, fmt.Sprintf("http://10.77.0.%d:7000", 11+first), "the node", "the client")

	s.nodes[first].Cut()
	s.answers(3*time.Second, "when its node was dead")
	s.nodes[first].Restore()
	second := s.holder() // which of the two gives them up is the priorities' matter
	if err := s.holding[second].Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := s.holding[second].Wait(); err != nil {
		t.Error(err)
	}
	begin := time.Now()
	third := s.holder()
	if took := time.Since(begin); third == second || took > 3*time.Second {
		t.Errorf("the addresses of node %d, which has stopped, are at %d after %v", second, third, took)
	}
	s.answers(3*time.Second, "when its node had stopped")
	if rules := s.nodes[second].Run("nft", "list", "tables"); strings.Contains(rules, table) {
		t.Errorf("a node that has stopped has the rules still: %s", rules)
	}
}

// TestRealHolderWaitsForItsHeir, which lets those of greater priorities go first.
func TestRealHolderWaitsForItsHeir(t *testing.T) {
	const skew = interval * (256 - 101) / 256
	sw := testnet.New(t)
	s := &site{t: t, all: []netip.Addr{netip.MustParseAddr("10.77.0.100")}}
	s.join(sw.Machine("holder", "10.77.0.11/24"), Place{Own: netip.MustParseAddr("10.77.0.11"), Priority: 200})
	first := s.holder()
	s.join(sw.Machine("heir", "10.77.0.12/24"), Place{Own: netip.MustParseAddr("10.77.0.12"), Priority: 101})
	begin := time.Now()
	if err := s.holding[first].Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	for slices.Contains(s.holders(), first) && time.Since(begin) < 10*time.Second {
		pause.For(t.Context(), 10*time.Millisecond)
	}
	if kept := time.Since(begin); kept < skew || s.holder() == first {
		t.Errorf("it has kept the addresses for %v, and the other waits for %v", kept, skew)
	}
}

// TestRealTryRoutes: doctor finds no fault with a kernel on which the other tests pass.
func TestRealTryRoutes(t *testing.T) {
	if err := TryRoutes(t.Context(), append(pool(1), parse("fd77::100"))); err != nil {
		t.Error(err)
	}
}

// TestRealHolderWithoutRules: it gives way to a node that has some, also while neither has the API.
func TestRealHolderWithoutRules(t *testing.T) {
	sw, nowhere := testnet.New(t), []string{"http://127.0.0.1:1"}
	s := &site{t: t, all: []netip.Addr{netip.MustParseAddr("10.77.0.100")}}
	s.join(sw.Machine("without", "10.77.0.11/24"), Place{Own: netip.MustParseAddr("10.77.0.11"), Priority: 200, Health: nowhere, API: nowhere})
	s.holder()
	s.join(sw.Machine("with", "10.77.0.12/24"), Place{Own: netip.MustParseAddr("10.77.0.12"), Priority: 101, API: nowhere})
	for begin := time.Now(); s.holder() == 0; pause.For(t.Context(), 20*time.Millisecond) {
		if time.Since(begin) > 15*time.Second {
			t.Fatal("the node without rules keeps the addresses")
		}
	}
}

// TestRealClientsStayWithTheAPI: a node that is parted from all others takes the addresses, since it cannot know that they
// live. It must not call clients that reach both sides away again and again: most pods are beyond its reach.
func TestRealClientsStayWithTheAPI(t *testing.T) {
	const address, reminder = "10.77.0.100", 12 * time.Second // a little more than the routers'
	sw := testnet.New(t)
	s := &site{t: t, client: sw.Machine("client", "10.77.0.9/24"), all: []netip.Addr{netip.MustParseAddr(address)}}
	with, without := sw.Machine("with", "10.77.0.11/24"), sw.Machine("without", "10.77.0.12/24")
	for _, m := range []*testnet.Machine{with, without} {
		sw.Run("bridge", "link", "set", "dev", m.Port, "isolated", "on")
	}
	s.client.Run("ip", "neighbour", "add", address, "dev", testnet.Link, "lladdr", "02:00:00:00:00:01", "nud", "stale")
	s.join(with, Place{Own: netip.MustParseAddr("10.77.0.11"), Priority: 150})
	s.holder()
	s.join(without, Place{Own: netip.MustParseAddr("10.77.0.12"), Priority: 150, API: []string{"http://127.0.0.1:1"}})
	if !s.turnsTo(without, reminder) {
		t.Fatal("a node without the API that hears no other does not call the client")
	}
	if !s.turnsTo(with, 2*reminder) {
		t.Fatal("the client is not called back")
	}
	if s.turnsTo(without, reminder) {
		t.Error("the node without the API has called the client away again")
	}
}

// turnsTo tells whether the client comes to send to m what is for the first address.
func (s *site) turnsTo(m *testnet.Machine, within time.Duration) bool {
	s.t.Helper()
	hardware := strings.Fields(m.Run("ip", "-brief", "link", "show", "dev", testnet.Link))[2]
	for begin := time.Now(); time.Since(begin) < within; pause.For(s.t.Context(), 100*time.Millisecond) {
		if strings.Contains(s.client.Run("ip", "neighbour", "show", s.all[0].String()), hardware) {
			return true
		}
	}
	return false
}

// TestRealStraysGoWithoutARouter: a holder was killed, and the next cannot take part, here for want of the node's own address.
func TestRealStraysGoWithoutARouter(t *testing.T) {
	s := &site{t: t, all: []netip.Addr{netip.MustParseAddr("10.77.0.100")}}
	s.joinUntil("will try again", testnet.New(t).Machine("node", "10.77.0.12/24", "10.77.0.100/32"), Place{Own: netip.MustParseAddr("10.77.0.11"), Priority: 150})
	for begin := time.Now(); len(s.holders()) > 0; pause.For(t.Context(), 20*time.Millisecond) {
		if time.Since(begin) > 15*time.Second {
			t.Fatal("the addresses stay")
		}
	}
}
