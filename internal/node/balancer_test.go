package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/handover"
	"kuorum/internal/history"
	"kuorum/internal/host"
	"kuorum/internal/ledger"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/supervise"
)

// network is where balancers of a test have the address in turns, as keepalived
// does it: it stays where it is until that one leaves it, and goes to the first that
// does not.
type network struct {
	mu    sync.Mutex
	order []string          // names of the balancers
	files map[string]string // in which each is told to leave it
	at    string
}

func (n *network) leaves(name string) bool {
	text, err := os.ReadFile(n.files[name])
	return err == nil && strings.TrimSpace(string(text)) != "0"
}

// has tells whether the address is at the balancer of that name.
func (n *network) has(name string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.at != "" && !n.leaves(n.at) {
		return n.at == name
	}
	n.at = ""
	for _, other := range n.order {
		if !n.leaves(other) {
			n.at = other
			break
		}
	}
	return n.at == name
}

// newBalancers is a village with the balancers lb1, lb2 and lb3, of which lb1 has the address.
func newBalancers(t *testing.T) (*village, *network) {
	t.Helper()
	spec, err := cluster.Parse("cluster.yaml", []byte(`apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: demo}
spec:
  endpoint: {type: haproxy}
  nodes:
  - {name: cp1, role: server}
  - {name: w1, role: worker}
  - {name: lb1, role: balancer}
  - {name: lb2, role: balancer}
  - {name: lb3, role: balancer}
`))
	if err != nil {
		t.Fatal(err)
	}
	n := &network{files: map[string]string{}}
	v := newVillageOf(t, spec)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, b := range spec.Balancers() {
		a, dir := v.agents[b.Name], t.TempDir()
		n.order, n.files[b.Name] = append(n.order, b.Name), filepath.Join(dir, "yield")
		*a.vip = loadbalancer.Watch{
			Router:  loadbalancer.Router{Self: netip.MustParseAddr(b.Address), Yield: n.files[b.Name]},
			Here:    func(netip.Addr) (bool, error) { return n.has(b.Name), nil },
			Reaches: func(context.Context) error { return nil },
			Book:    ledger.New[cluster.VIPChange](filepath.Join(dir, "vip.jsonl"), rememberedVIP), Log: slog.New(slog.DiscardHandler),
		}
		a.book = history.NewBook(filepath.Join(dir, "leaders.jsonl"), filepath.Join(dir, "vip.jsonl"), b.Name)
		if err := a.vip.Settle(); err != nil {
			t.Fatal(err)
		}
		if a.supervisor, err = supervise.New(dir, slog.New(slog.DiscardHandler), nil); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range n.order {
		w := v.agents[name].vip
		w.Status(t.Context()) // before anything moves
		running.Go(func() { w.Run(t.Context()) })
	}
	t.Cleanup(n.settled)
	return v, n
}

func (n *network) where() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.at
}

// settled waits until nobody leaves the address to others any more.
func (n *network) settled() {
	for slices.ContainsFunc(n.order, n.leaves) {
		<-time.After(10 * time.Millisecond)
	}
}

// TestBalancersHandOver: the address goes to the one that is wished for, past one that
// would be quicker, and all may have it again afterwards.
func TestBalancersHandOver(t *testing.T) {
	t.Parallel()
	v, n := newBalancers(t)
	var moved agent.LeadMoved
	if err := v.post(t, "somebody", "lb1", order{agent.LeadPath, agent.LeadOrder{Program: agent.LeadVIP, To: "lb3"}, &moved}); err != nil || moved.Leader != "lb3" || !n.has("lb3") {
		t.Fatalf("it is at %s: %+v, %v", n.where(), moved, err)
	}
	for _, name := range n.order {
		v.agents[name].vip.Status(t.Context())
	}
	for name, want := range map[string]history.Change{
		"lb1": {From: "lb1", To: "lb3", Why: "handed over by order"}, "lb3": {From: "lb1", To: "lb3", Why: "handed over by order"},
	} {
		var account history.Account
		if err := v.post(t, "somebody", name, order{history.Path, nil, &account}); err != nil || len(account.Changes) == 0 {
			t.Fatalf("%s remembers %+v, %v", name, account, err)
		}
		if got := account.Changes[len(account.Changes)-1]; got.From != want.From || got.To != want.To || got.Why != want.Why {
			t.Errorf("%s remembers %+v", name, got)
		}
	}
	if err := v.post(t, "cp1", "lb3", order{agent.LeadPath, agent.LeadOrder{Program: agent.LeadVIP, To: "lb2"}, &moved}); err != nil || !n.has("lb2") {
		t.Errorf("it is at %s: %v", n.where(), err)
	}
}

// TestBalancersRefuse: what is no order for a balancer changes nothing.
func TestBalancersRefuse(t *testing.T) {
	t.Parallel()
	v, n := newBalancers(t)
	for _, test := range []struct {
		caller, at string
		in         agent.LeadOrder
		exit       int
	}{
		{"w1", "lb1", agent.LeadOrder{Program: agent.LeadVIP, To: "lb2"}, cluster.ExitRefused},
		{"somebody", "lb2", agent.LeadOrder{Program: agent.LeadVIP, To: "lb3"}, cluster.ExitRefused}, // it is not there
		{"somebody", "lb1", agent.LeadOrder{Program: agent.LeadVIP, To: "cp1"}, cluster.ExitUsage},
		{"somebody", "lb1", agent.LeadOrder{Program: cluster.SchedulerName, To: "lb2"}, cluster.ExitUsage},
	} {
		err := v.post(t, test.caller, test.at, order{agent.LeadPath, test.in, nil})
		problem, ok := errors.AsType[*cluster.Problem](err)
		if !ok || problem.ExitCode() != test.exit || !n.has("lb1") {
			t.Errorf("%s may ask %s for %+v, and it is at %s: %v", test.caller, test.at, test.in, n.where(), err)
		}
	}
}

// TestLookNow: a balancer that is told to look learns of its removal from any server that has a
// quorum, within the second that it has, whoever is silent; and if it learns nothing it says so.
func TestLookNow(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		how   map[string]string // of cp1, cp2, cp3
		leave bool
		says  string
	}{
		"all answer":          {nil, true, ""},
		"two are off":         {map[string]string{"cp1": "silent", "cp2": "silent"}, true, ""},
		"two have no quorum":  {map[string]string{"cp1": "no quorum", "cp2": "no quorum"}, true, ""},
		"none has a quorum":   {map[string]string{"cp1": "refuses", "cp2": "no quorum", "cp3": "no quorum"}, false, "cp2: no quorum"},
		"nobody answers soon": {map[string]string{"cp1": "silent", "cp2": "silent", "cp3": "silent"}, false, "cp3: "},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, err := lookAround(t, test.how)
				left := false
				select {
				case <-a.removed:
					left = true
				default:
				}
				if left != test.leave || (err == nil) != test.leave || err != nil && !strings.Contains(err.Error(), test.says) {
					t.Errorf("it leaves: %v, and says %v", left, err)
				}
				<-time.After(2 * time.Minute) // until idle connections are closed
			})
		})
	}
}

// lookAround has cp1 tell the balancer lb1, which was removed, to look.
func lookAround(t *testing.T, how map[string]string) (*Agent, error) {
	t.Helper()
	spec, err := cluster.New("demo", 3, 0)
	if err != nil {
		t.Fatal(err)
	}
	spec.Spec.Endpoint.Type = cluster.EndpointHAProxy
	with, err := spec.With(cluster.Node{Name: "lb1", Role: cluster.RoleBalancer})
	if err != nil {
		t.Fatal(err)
	}
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &routes{spec: with, set: set}
	ways := r.ways(t, how, func(server string) http.Handler {
		mux := http.NewServeMux()
		mux.HandleFunc("GET "+membership.SpecPath, agent.Handle(func(*http.Request, nothing) (*cluster.Spec, error) {
			if how[server] == "no quorum" {
				return nil, &cluster.Problem{What: "no quorum", Exit: cluster.ExitNoQuorum}
			}
			return spec, nil
		}))
		return mux
	})
	lb1, _ := with.Node("lb1")
	config, err := pki.ClientTLS(set.Agents.Pair().Cert, r.pair(t, lb1), "")
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{
		options: Options{Log: slog.New(slog.DiscardHandler)}, machine: component.Machine{Spec: with, Node: lb1}, removed: make(chan struct{}),
		agents: agent.NewClient(config, func(ctx context.Context, address string) (net.Conn, error) { return ways[address](ctx) }),
	}
	a.spec.Store(with)
	own := r.pair(t, with.Servers()[0])
	pair, err := tls.X509KeyPair(own.Cert, own.Key)
	if err != nil {
		t.Fatal(err)
	}
	limited, cancel := context.WithTimeout(t.Context(), time.Second) // as who removes it waits
	defer cancel()
	order := httptest.NewRequestWithContext(limited, http.MethodPost, membership.LookPath, nil)
	order.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{pair.Leaf}}}
	_, err = a.lookNow(order, nothing{})
	return a, err
}

// TestJoiningServerWaitsUntilKnown: the others' virtual routers hear those they know only, so one that
// comes too early would hear nobody, and take the address from its holder.
func TestJoiningServerWaitsUntilKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		spec, err := cluster.New("demo", 3, 0)
		if err != nil {
			t.Fatal(err)
		}
		nobody := func(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
		a := &Agent{
			machine: component.Machine{Spec: spec, Node: spec.Servers()[2]}, server: &server{}, complete: make(chan struct{}),
			agents: agent.NewClient(nil, nobody),
		}
		a.spec.Store(spec)
		may := a.holdBack([]supervise.Process{{Name: "endpoint"}})[0].May
		if may == nil || may(t.Context()) == nil {
			t.Fatal("it is not held back")
		}
		<-time.After(endpoint.FollowInterval)
		if err := may(t.Context()); err != nil {
			t.Errorf("those who do not answer keep it: %v", err)
		}
		close(a.complete)
		if err := a.vipHolder().Known(a.joined)(t.Context()); err != nil {
			t.Errorf("a server of old waits: %v", err)
		}
		a.machine.Spec.Spec.Endpoint.Type = cluster.EndpointLocal
		if a.holdBack([]supervise.Process{{Name: "endpoint"}})[0].May != nil {
			t.Error("it waits for a virtual IP that there is not")
		}
	})
}

// TestFileThatIsTakenLater: a program that has begun with its old file, since the new one could not be judged then, reads that.
func TestFileThatIsTakenLater(t *testing.T) {
	dir := t.TempDir()
	file, read, good := filepath.Join(dir, "file"), filepath.Join(dir, "read"), filepath.Join(dir, "good")
	c := component.Component{
		Name: "haproxy", Path: "/bin/sh", Args: []string{"-c", `reads() { /bin/cp "$0" "$1"; }; trap 'reads "$1"' USR2; reads "$1"; while :; do /bin/sleep 0.05; done`, file, read},
		Files: []component.File{{Path: file, Data: []byte("new"), Mode: 0o600, Reload: true}},
		// Not SIGHUP: under nohup a shell cannot trap that.
		Reload: component.Reload{Signal: syscall.SIGUSR2, Check: []string{"/bin/sh", "-c", "test -e " + good}},
	}
	a := &Agent{options: Options{Log: slog.New(slog.DiscardHandler)}, components: []component.Component{c}, loaded: map[string]string{}}
	err := errors.Join(os.WriteFile(file, []byte("old"), 0o600), a.rewrite(c))
	if err != nil {
		t.Fatal(err)
	}
	list := processes(component.Machine{}, a.components)
	list[0].Log = filepath.Join(dir, "log")
	if a.supervisor, err = supervise.New(t.TempDir(), a.options.Log, list); err != nil {
		t.Fatal(err)
	}
	if err := a.loadWritten(); err != nil {
		t.Fatal(err)
	}
	ran := make(chan error, 1)
	go func() { ran <- a.supervisor.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := errors.Join(<-ran, a.supervisor.Stop(context.WithoutCancel(t.Context()))); err != nil {
			t.Error(err)
		}
	})
	reads := func(want string) {
		t.Helper()
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for begun := time.Now(); time.Since(begun) < 15*time.Second; <-tick.C {
			if has, _ := os.ReadFile(read); string(has) == want {
				return
			}
		}
		t.Fatalf("it has not read the %s file", want)
	}
	reads("old")
	if err := errors.Join(os.WriteFile(good, nil, 0o600), a.rewrite(c)); err != nil {
		t.Fatal(err)
	}
	reads("new")
}

// TestSameFileNeedsNoRoom: one that a new agent cannot judge is read again, which leaves HAProxy's clients to a worker without checks.
func TestSameFileNeedsNoRoom(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	c := component.Component{
		Name: "haproxy", Files: []component.File{{Path: file, Data: []byte("same"), Mode: 0o600, Reload: true}},
		Reload: component.Reload{Signal: syscall.SIGUSR2, Check: []string{"/bin/cat"}},
	}
	a := &Agent{options: Options{Log: slog.New(slog.DiscardHandler)}, loaded: map[string]string{}}
	noRoom := os.MkdirAll(file+".new/taken", 0o700)
	if err := errors.Join(noRoom, writeFiles(c), a.rewrite(c)); err != nil || a.loaded[c.Name] != c.Loaded() {
		t.Errorf("its file counts as %q, want %q: %v", a.loaded[c.Name], c.Loaded(), err)
	}
}

// TestAgentBeginsWithAnOlderFile: the machine has other nameservers than at its last boot, and no room to write that down.
func TestAgentBeginsWithAnOlderFile(t *testing.T) {
	for _, reread := range []bool{true, false} { // a program that does not would run with the older one for good
		noRoom := t.TempDir()
		a := &Agent{options: Options{Log: slog.New(slog.DiscardHandler)}}
		err := a.rewrite(component.Component{Name: "coredns", Files: []component.File{{Path: noRoom, Mode: 0o600, Reread: reread}}})
		if begins := err == nil && a.refused; begins != reread {
			t.Errorf("with a file that is read again (%v): %v; is tried again: %v", reread, err, a.refused)
		}
	}
}

// TestFilesAreTriedUntilTheyAreWritten: cluster.yaml is no other at the second try, and only this says that there is more to do.
func TestFilesAreTriedUntilTheyAreWritten(t *testing.T) {
	a := &Agent{supervisor: &supervise.Supervisor{}}
	err := a.rewrite(component.Component{Name: "endpoint", Files: []component.File{{Path: t.TempDir(), Mode: 0o600, Reread: true}}})
	if err == nil || !a.refused {
		t.Errorf("%v; is tried again: %v", err, a.refused)
	}
}

// ownNetwork gives the test's goroutine a network of its own, for good.
func ownNetwork(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("it takes root to make a network")
	}
	runtime.LockOSThread()
	if err := syscall.Unshare(syscall.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
}

// TestNoAddressOutlivesTheComponents: their holder has crashed, and is not started again, since the node stops.
func TestNoAddressOutlivesTheComponents(t *testing.T) {
	ownNetwork(t)
	for kind, want := range map[string]string{"vip": "[]", "haproxy": "[]", "address": "[198.18.0.254]"} {
		spec, err := cluster.Parse("test", []byte("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: demo}\n"+
			"spec: {endpoint: {type: "+kind+", address: 198.18.0.254}, network: {loadBalancers: {addresses: [198.18.0.200]}}}\n"))
		if err != nil {
			t.Fatal(err)
		}
		a := &Agent{options: Options{Log: slog.New(slog.NewTextHandler(t.Output(), nil))}}
		a.spec.Store(spec)
		if a.supervisor, err = supervise.New(t.TempDir(), a.options.Log, nil); err != nil {
			t.Fatal(err)
		}
		leave := func(address string) error { return host.AddAddress("lo", netip.MustParseAddr(address)) }
		if err := errors.Join(leave("198.18.0.254"), leave("198.18.0.200"), a.stopComponents(t.Context())); err != nil {
			t.Fatal(err)
		}
		if have, err := host.Addresses(); err != nil || fmt.Sprint(have) != want {
			t.Errorf("with an endpoint of type %s the machine has %v, want %s: %v", kind, have, want, err)
		}
	}
}

// TestNoRouteOutlivesTheComponents: the balancer has handed the virtual IP over, and crashed while it served on by a local route.
func TestNoRouteOutlivesTheComponents(t *testing.T) {
	ownNetwork(t)
	spec, err := cluster.New("demo", 3, 0)
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{options: Options{Log: slog.New(slog.NewTextHandler(t.Output(), nil))}, server: &server{forgetVIP: handover.Forget}}
	a.spec.Store(spec)
	own := netip.MustParseAddr("198.18.0.11")
	if err := errors.Join(host.LinkUp("lo"), host.AddAddress("lo", own), host.AddLocalRoute(spec.VIPs()[0], own)); err != nil {
		t.Fatal(err)
	}
	a.dropAddresses()
	if routes, err := os.ReadFile("/proc/thread-self/net/fib_trie"); err != nil || strings.Contains(string(routes), spec.VIPs()[0].String()) {
		t.Errorf("the machine has the routes\n%s: %v", routes, err)
	}
}
