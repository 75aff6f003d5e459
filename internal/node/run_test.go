package node

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/etcd"
	"kuorum/internal/host"
	"kuorum/internal/keyring"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/supervise"
)

// astray has the agent of an etcd node whose address is not on this machine, so that nothing but its
// API runs. It asks servers at that address.
func astray(t *testing.T, servers net.Addr) *routes {
	t.Helper()
	r := etcdNode(t)
	a := r.agent
	files, err := r.set.NodeFiles(r.spec, a.machine.Node, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	a.etc = t.TempDir()
	if err := keyring.Write(a.etc, files); err != nil {
		t.Fatal(err)
	}
	have, err := host.Addresses()
	if err != nil {
		t.Fatal(err)
	}
	a.place = findPlace(r.spec, a.machine.Node.Address, have)
	listeners := map[string]net.Listener{}
	for _, address := range append([]string{"127.0.0.1"}, a.place.addresses...) {
		ln, err := newAPI(a.etc, nil).Listen(t.Context(), "127.0.0.1:0") // others may use the agents' port
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = ln.Close() }) // the agent may never run
		listeners[net.JoinHostPort(address, strconv.Itoa(agent.Port))] = ln
		r.url = "https://" + ln.Addr().String()
	}
	a.api = &agent.Server{Listen: func(_ context.Context, address string) (net.Listener, error) { return listeners[address], nil }}
	t.Cleanup(func() {
		if err := a.api.Close(); err != nil {
			t.Error(err)
		}
	})
	if a.member.etcd, err = etcd.Dial(etcd.Config{Endpoints: []string{"http://127.0.0.1:1"}}); err != nil {
		t.Fatal(err)
	}
	if a.supervisor, err = supervise.New(t.TempDir(), slog.New(slog.DiscardHandler), nil); err != nil {
		t.Fatal(err)
	}
	a.startOver, a.patience = make(chan component.InitialCluster, 1), partingPatience
	config, err := pki.ClientTLS(r.set.Agents.Pair().Cert, r.own, "")
	if err != nil {
		t.Fatal(err)
	}
	a.agents = agent.NewClient(config, func(ctx context.Context, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, servers.Network(), servers.String())
	})
	return r
}

// closing is closed when the agent takes no more requests: that ends connections that are idle.
func (r *routes) closing(t *testing.T) <-chan struct{} {
	t.Helper()
	config, err := pki.ClientTLS(r.set.Agents.Pair().Cert, r.own, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := tls.Dial("tcp", strings.TrimPrefix(r.url, "https://"), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if _, err := io.WriteString(conn, "GET /v1/health HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, nil)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("%+v, %v", resp, err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(io.Discard, in)
	}()
	return ended
}

// TestOrdersAreNotLost: what a node is ordered while its agent ends for another reason is done all
// the same, since whoever gives the order hears that it is.
func TestOrdersAreNotLost(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(a *Agent, stop, quit func()){
		"its files have changed": func(a *Agent, _, _ func()) { a.readAgain() },
		"its machine shuts down": func(_ *Agent, stop, _ func()) { stop() },
		"another agent follows":  func(_ *Agent, _, quit func()) { quit() },
	} {
		for _, removed := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, removed %v", name, removed), func(t *testing.T) {
				t.Parallel()
				orderAtTheEnd(t, end, removed)
			})
		}
	}
}

func orderAtTheEnd(t *testing.T, end func(a *Agent, stop, quit func()), removed bool) {
	want := component.InitialCluster{Members: "e1=https://198.18.0.31:2380", State: component.InitialExisting}
	others := http.NewServeMux()
	web := httptest.NewUnstartedServer(others) // cp1's
	r := astray(t, web.Listener.Addr())
	a, stop := r.agent, make(chan struct{})
	a.options.Stop = stop
	running, quit := context.WithCancel(t.Context())
	defer quit()
	ended := make(chan error, 1)
	go func() { ended <- a.Run(running) }()
	closing := r.closing(t)
	others.HandleFunc("POST "+membership.RejoinPath, agent.Handle(func(*http.Request, membership.RejoinRequest) (component.InitialCluster, error) {
		end(a, func() { close(stop) }, quit)
		<-closing
		if removed {
			a.leave()
		}
		return want, nil
	}))
	others.HandleFunc("POST "+membership.LeftPath, agent.Handle(func(*http.Request, membership.LeftReport) (nothing, error) { return nothing{}, nil }))
	r.start(t, web)
	if code, said := r.call(t, &r.own, http.MethodPost, membership.RebuildPath, nothing{}); code != http.StatusOK {
		t.Errorf("the order is answered with %d: %s", code, said)
	}
	err := <-ended
	initial, over := errors.AsType[startOverError](err)
	if removed && !errors.Is(err, errRemoved) || !removed && (!over || component.InitialCluster(initial) != want) {
		t.Errorf("it ends with %v", err)
	}
}

// TestAskedBetweenTwoAgents: a node that takes its turn is not taken for one that is off, also when somebody holds
// a connection with it and says nothing, as Go's clients do with one that they have not needed after all.
func TestAskedBetweenTwoAgents(t *testing.T) {
	t.Parallel()
	r := astray(t, &net.TCPAddr{})
	a, stop, ended := r.agent, make(chan struct{}), make(chan error, 1)
	a.options.Stop, a.reread = stop, make(chan struct{}, 1)
	go func() { ended <- errors.Join(a.Run(t.Context()), a.Run(t.Context())) }()
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", strings.TrimPrefix(r.url, "https://"))
	}
	spare, err := dial(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = spare.Close() }()
	config, err := pki.ClientTLS(r.set.Agents.Pair().Cert, r.own, "")
	if err != nil {
		t.Fatal(err)
	}
	ask := func() error {
		return agent.NewClient(config, dial).Call(t.Context(), "127.0.0.1", "/v1/health", nil, nil)
	}
	closing := r.closing(t)
	a.readAgain()
	<-closing
	if err := ask(); err != nil {
		t.Errorf("between the two: %s", agent.Explain(err))
	}
	close(stop)
	if err := <-ended; !errors.Is(err, errReread) {
		t.Errorf("they end with %v", err)
	}
	if err := ask(); err == nil || !strings.Contains(agent.Explain(err), "stopping the node") {
		t.Errorf("after the last: %v", err)
	}
}

// TestRemovedNodeStaysAVoter: were its etcd to stop before its member is off the list, the others might have no
// quorum to take it off. One that is ordered to leave without them does.
func TestRemovedNodeStaysAVoter(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		off, ordered bool
		want         error
	}{
		"off the list":                 {true, false, errRemoved},
		"the others have no quorum":    {false, false, errReread},
		"it is ordered to go in spite": {false, true, errRemoved},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			others := http.NewServeMux()
			web := httptest.NewUnstartedServer(others)
			r := astray(t, web.Listener.Addr())
			if !c.off {
				r.agent.patience = 300 * time.Millisecond
			}
			others.HandleFunc("POST "+membership.LeftPath, agent.Handle(func(*http.Request, membership.LeftReport) (nothing, error) {
				if c.off {
					return nothing{}, nil
				}
				return nothing{}, &cluster.Problem{What: "etcd has no leader", Exit: cluster.ExitNoQuorum}
			}))
			r.start(t, web)
			r.agent.ordered.Store(c.ordered)
			r.agent.leave()
			if err := r.agent.Run(t.Context()); !errors.Is(err, c.want) {
				t.Errorf("it ends with %v instead of %v", err, c.want)
			}
		})
	}
}

// start has web answer as cp1.
func (r *routes) start(t *testing.T, web *httptest.Server) {
	t.Helper()
	cp1, _ := r.spec.Node("cp1")
	var err error
	if web.TLS, err = pki.ServerTLS(r.set.Agents.Pair().Cert, r.pair(t, cp1)); err != nil {
		t.Fatal(err)
	}
	web.StartTLS()
	t.Cleanup(web.Close)
}

// mayRejoin has servers say whether they would replace a member.
func mayRejoin(servers *http.ServeMux, answer error) {
	servers.HandleFunc("POST "+membership.MayRejoinPath, agent.Handle(func(*http.Request, membership.RejoinRequest) (nothing, error) { return nothing{}, answer }))
}

// TestInterruptedRebuild: an agent that ends before the old member's data is away leaves the order to the next.
func TestInterruptedRebuild(t *testing.T) {
	t.Parallel()
	want := component.InitialCluster{Members: "e1=https://198.18.0.31:2380", State: component.InitialExisting}
	others := http.NewServeMux()
	web := httptest.NewUnstartedServer(others)
	r := astray(t, web.Listener.Addr())
	others.HandleFunc("POST "+membership.RejoinPath, agent.Handle(func(*http.Request, membership.RejoinRequest) (component.InitialCluster, error) {
		return want, nil
	}))
	r.start(t, web) // as servers of an older version, which cannot be asked whether they would
	if _, err := r.agent.rebuild(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-r.agent.startOver // and the agent ends
	go r.agent.finishJoin(t.Context())
	if got := <-r.agent.startOver; got != want {
		t.Errorf("got %+v", got)
	}
}

// takenBack is a node whose cluster has taken its new member back, and would give it the next.
func takenBack(t *testing.T, next component.InitialCluster) *routes {
	t.Helper()
	others := http.NewServeMux()
	web := httptest.NewUnstartedServer(others)
	r := astray(t, web.Listener.Addr())
	r.agent.complete = make(chan struct{})
	r.agent.member.metrics = etcd.WatchMetrics("http://127.0.0.1:1")
	others.HandleFunc("POST "+membership.ProgressPath, agent.Handle(func(*http.Request, membership.Report) (membership.Progress, error) {
		return membership.Progress{}, &cluster.Problem{What: "the join was taken back", Exit: cluster.ExitRefused}
	}))
	others.HandleFunc("GET "+membership.SpecPath, agent.Handle(func(*http.Request, nothing) (*cluster.Spec, error) { return r.spec, nil }))
	others.HandleFunc("POST "+membership.RejoinPath, agent.Handle(func(*http.Request, membership.RejoinRequest) (component.InitialCluster, error) {
		return next, nil
	}))
	r.start(t, web)
	return r
}

// TestLearnerTakenBack: the join of a node's new member may take too long, as while its machine is rebooted. The node is in
// the cluster, and asks for another one.
func TestLearnerTakenBack(t *testing.T) {
	t.Parallel()
	want := component.InitialCluster{Members: "e1=https://198.18.0.31:2380", State: component.InitialExisting}
	r := takenBack(t, want)
	go r.agent.finishJoin(t.Context())
	if got := <-r.agent.startOver; got != want {
		t.Errorf("got %+v", got)
	}
}

// TestLearnerTakenBackOnAFullDisk: an agent that ends before it could note that leaves the join to the next.
func TestLearnerTakenBackOnAFullDisk(t *testing.T) {
	t.Parallel()
	r := takenBack(t, component.InitialCluster{})
	if err := os.MkdirAll(filepath.Join(r.agent.etc, "rejoin/x"), 0o755); err != nil { // nothing can be renamed to it
		t.Fatal(err)
	}
	ctx, end := context.WithCancel(t.Context())
	r.agent.options.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == "step" && strings.Contains(a.Value.String(), "needs a new etcd member") {
			end()
		}
		return a
	}}))
	if r.agent.finishJoin(ctx); r.agent.joined() {
		t.Error("it has joined")
	}
}

// TestRebuildWithoutAnswer: a server may have removed the old member before it has lost its power.
func TestRebuildWithoutAnswer(t *testing.T) {
	t.Parallel()
	others := http.NewServeMux()
	others.HandleFunc("POST "+membership.RejoinPath, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	mayRejoin(others, nil)
	web := httptest.NewUnstartedServer(others)
	r := astray(t, web.Listener.Addr())
	r.start(t, web)
	if _, err := r.agent.rebuild(t.Context()); err == nil || !strings.Contains(err.Error(), "goes on asking") || !membership.Rejoins(r.agent.etc) {
		t.Errorf("nobody will finish it, or nobody is told: %v", err)
	}
	r.agent.member.metrics = etcd.WatchMetrics("http://127.0.0.1:1")
	if !r.agent.Status(t.Context()).Rebuilding {
		t.Error("a server that another node asks cannot know of it")
	}
}

// TestRebuildThatCannotBeginIsForgotten: else it would take the member when the cluster, and that with it, is well again.
func TestRebuildThatCannotBeginIsForgotten(t *testing.T) {
	t.Parallel()
	for _, code := range []int{cluster.ExitRefused, cluster.ExitNoQuorum} {
		answer := &cluster.Problem{What: "cp2 is off", Exit: code}
		others := http.NewServeMux()
		others.HandleFunc("POST "+membership.RejoinPath, agent.Handle(func(*http.Request, membership.RejoinRequest) (nothing, error) { return nothing{}, answer }))
		mayRejoin(others, answer)
		web := httptest.NewUnstartedServer(others)
		r := astray(t, web.Listener.Addr())
		r.start(t, web)
		if _, err := r.agent.rebuild(t.Context()); err == nil || !strings.Contains(err.Error(), answer.What) || membership.Rejoins(r.agent.etc) {
			t.Errorf("exit code %d: it is noted: %v; %v", code, membership.Rejoins(r.agent.etc), err)
		}
	}
}

// patient takes what a connection takes.
type patient struct{ *httptest.ResponseRecorder }

func (patient) SetReadDeadline(time.Time) error { return nil }

// TestWithdraw: the balancer of a server that is about to be removed has ended when that is
// answered. It stays away until the agent ends, and comes back if the server is not removed. Its kubelet waits until that is certain.
// One that was to stop, and does not, gets its kubelet back too.
func TestWithdraw(t *testing.T) {
	v := newVillage(t)
	a := v.agents["cp2"]
	a.server.leases = &election{} // nobody leads
	a.complete = make(chan struct{})
	close(a.complete)
	s, err := supervise.New(t.TempDir(), slog.New(slog.DiscardHandler), []supervise.Process{
		{Name: "endpoint", Path: "/bin/sleep", Args: []string{"100"}}, {Name: "kubelet", Path: "/bin/sleep", Args: []string{"100"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	a.supervisor = s
	ran := make(chan error, 1)
	go func() { ran <- s.Run(v.life) }()
	t.Cleanup(func() {
		v.end()
		if err := errors.Join(<-ran, s.Stop(context.WithoutCancel(t.Context()))); err != nil {
			t.Error(err)
		}
	})
	// next is the process of a component once another one than that runs.
	next := func(name string, than int) int {
		limited, done := context.WithTimeout(t.Context(), 20*time.Second)
		defer done()
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for {
			if err := s.Wait(limited, name); err != nil {
				t.Fatal(err)
			}
			if pid, _ := s.Runs(name); pid != than && pid != 0 {
				return pid
			}
			select {
			case <-tick.C:
			case <-limited.Done():
				t.Fatal(name, "has not ended and come back")
			}
		}
	}
	lives := func(pid int) bool { return syscall.Kill(pid, 0) == nil }
	verdicts := make(chan error)
	stays := func(ctx context.Context) error {
		select {
		case err := <-verdicts:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	ask := func(caller string, order http.HandlerFunc) int {
		etc := v.agents[caller].etc
		pair, err := tls.LoadX509KeyPair(filepath.Join(etc, "pki", "agent.crt"), filepath.Join(etc, "pki", "agent.key"))
		if err != nil {
			t.Fatal(err)
		}
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, membership.WithdrawPath, strings.NewReader("{}"))
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{pair.Leaf}}}
		w := patient{httptest.NewRecorder()}
		order(w, r)
		return w.Code
	}
	first, kubelet := next("endpoint", 0), next("kubelet", 0)
	if code := ask("w1", a.withdraw(v.life, time.Hour, stays)); code == http.StatusOK || !lives(first) {
		t.Errorf("a worker has the balancer of a server end: %d", code)
	}
	if code := ask("cp1", a.withdraw(v.life, time.Millisecond, stays)); code != http.StatusOK || lives(first) {
		t.Errorf("answered with %d, and the balancer runs: %v", code, lives(first))
	}
	second := next("endpoint", first)
	verdicts <- errRemoved
	verdicts <- errRemoved // it has heard the first
	if pid, _ := s.Runs("kubelet"); pid != 0 || lives(kubelet) {
		t.Errorf("the kubelet of a node that may have been removed runs: %d", pid)
	}
	verdicts <- nil
	kubelet = next("kubelet", kubelet)
	if code := ask("w1", a.prepareStop(v.life, time.Hour)); code == http.StatusOK || !lives(kubelet) {
		t.Errorf("a worker has the pods of a server end: %d", code)
	}
	if code := ask("cp1", a.prepareStop(v.life, time.Millisecond)); code != http.StatusOK || lives(kubelet) || !lives(second) {
		t.Errorf("answered with %d; kubelet runs: %v, the balancer: %v", code, lives(kubelet), lives(second))
	}
	next("kubelet", kubelet)
	if code := ask("cp1", a.withdraw(v.life, time.Hour, stays)); code != http.StatusOK || lives(second) {
		t.Errorf("answered with %d, and the balancer runs: %v", code, lives(second))
	}
	if err := s.Restart(t.Context(), "endpoint", nil); err == nil || !strings.Contains(err.Error(), "being restarted already") {
		t.Errorf("nothing holds the balancer back: %v", err)
	}
	if n := a.serves(); n != 1 {
		t.Errorf("%d changes keep the agent from its turn, want the last withdrawal alone", n)
	}
}
