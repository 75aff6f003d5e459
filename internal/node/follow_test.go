package node

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/relocation"
	"kuorum/internal/supervise"
)

// TestAskSpec: a node leaves when a server says that the cluster has none of
// its name and address, and never because nobody answers, or because one of the
// two has not heard yet that it has moved.
func TestAskSpec(t *testing.T) {
	t.Parallel()
	spec, err := cluster.New("demo", 2, 1)
	if err != nil {
		t.Fatal(err)
	}
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &routes{spec: spec, set: set}
	cp2, _ := spec.Node("cp2")
	w1, _ := spec.Node("w1")
	local := fmt.Sprintf("127.%d.%d.", 2+rand.N(250), rand.N(256))
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", strings.Replace(address, "198.18.0.", local, 1))
	}
	var says atomic.Pointer[cluster.Spec]
	var gone atomic.Int32
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+membership.GonePath, agent.Handle(func(r *http.Request, _ nothing) (int32, error) {
		if r.URL.Query().Get("name") != "w1" {
			return -1, nil
		}
		return gone.Load(), nil
	}))
	mux.HandleFunc("GET "+membership.SpecPath, agent.Handle(func(*http.Request, nothing) (*cluster.Spec, error) {
		if s := says.Load(); s != nil {
			return s, nil
		}
		return nil, &cluster.Problem{What: "no quorum", Exit: cluster.ExitNoQuorum}
	}))
	web := httptest.NewUnstartedServer(mux) // cp2's; cp1 is off
	if err := web.Listener.Close(); err != nil {
		t.Fatal(err)
	}
	if web.Listener, err = net.Listen("tcp", fmt.Sprintf("%s12:%d", local, agent.Port)); err != nil {
		t.Fatal(err)
	}
	if web.TLS, err = pki.ServerTLS(set.Agents.Pair().Cert, r.pair(t, cp2)); err != nil {
		t.Fatal(err)
	}
	web.StartTLS()
	t.Cleanup(web.Close)
	config, err := pki.ClientTLS(set.Agents.Pair().Cert, r.pair(t, w1), "")
	if err != nil {
		t.Fatal(err)
	}
	without, err := spec.Without("w1")
	if err != nil {
		t.Fatal(err)
	}
	successor := func(address string, times int) *cluster.Spec {
		next, err := spec.With(cluster.Node{Name: w1.Name, Role: w1.Role, Address: address, Moved: cluster.Move{Times: times}})
		if err != nil {
			t.Fatal(err)
		}
		return next
	}
	replaced, foreign := successor("198.18.0.150", 2), *without
	foreign.Metadata.Name = "shop"
	elsewhere, err := relocation.Apply(spec, map[string]string{"w1": "198.18.0.151", "cp1": "198.18.0.61"})
	if err != nil {
		t.Fatal(err)
	}
	arrived := relocation.Arrived(elsewhere, relocation.Arrival{Name: "w1", Address: "198.18.0.151"})
	for _, test := range []struct {
		name  string
		says  *cluster.Spec
		mine  *cluster.Spec // what the node was told
		gone  int32         // what is noted of its name
		leave bool
	}{
		{"no quorum", nil, spec, 0, false},
		{"as before", spec, spec, -1, false},
		{"removed", without, spec, 0, true},
		{"not there yet in a snapshot from which etcd was restored", without, spec, -1, false},
		{"nor was there in it its name's next node", without, arrived, 0, false},
		{"replaced by another machine", replaced, spec, -1, true},
		{"its join in place of another one was taken back", spec, arrived, 1, true},
		{"moved, and the others know of it", elsewhere, elsewhere, -1, false},
		{"moved, and the others do not know of it", spec, elsewhere, -1, false},
		{"moved, and etcd was restored from a snapshot of before", spec, arrived, -1, false},
		{"moved, and replaced by another machine", replaced, elsewhere, -1, true},
		{"moved, the others do not know of it, and have removed it", without, elsewhere, 0, true},
		{"or have replaced it", successor("198.18.0.150", 1), elsewhere, -1, true},
		{"moved, and replaced where it was before", successor(w1.Address, 2), elsewhere, -1, true},
		{"another cluster, which has no such node", &foreign, spec, 0, false},
	} {
		says.Store(test.says)
		gone.Store(test.gone)
		a := &Agent{
			options: Options{Log: slog.New(slog.DiscardHandler)}, machine: component.Machine{Spec: spec, Node: w1},
			agents: agent.NewClient(config, dial), removed: make(chan struct{}),
		}
		a.spec.Store(test.mine)
		for range 2 { // twice is as good as once
			a.askSpec(t.Context())
		}
		left := false
		select {
		case <-a.removed:
			left = true
		default:
		}
		if a.spec.Load() != test.mine {
			t.Errorf("%s: it forgets where it is", test.name)
		}
		if left != test.leave {
			t.Errorf("%s: it leaves: %v", test.name, left)
		}
	}
}

// lines is a log that is read line by line.
type lines chan string

func (l lines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// watching has an agent follow its member until the test ends, and returns its log.
func watching(t *testing.T, a *Agent) lines {
	t.Helper()
	log := make(lines, 100)
	a.options.Log = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	s, err := supervise.New(t.TempDir(), slog.New(slog.DiscardHandler), []supervise.Process{{Name: "etcd", Path: "/bin/sleep", Args: []string{"100"}}})
	if err != nil {
		t.Fatal(err)
	}
	a.supervisor = s
	running, end := context.WithCancel(t.Context())
	var tasks sync.WaitGroup
	t.Cleanup(func() {
		end()
		tasks.Wait()
		if err := s.Stop(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	tasks.Go(func() { _ = s.Run(running) }) // Stop tells
	tasks.Go(func() { a.watchSpec(running) })
	return log
}

// await reads up to a line that has these words.
func (l lines) await(t *testing.T, limit time.Duration, words string) {
	t.Helper()
	late := time.After(limit)
	for said := ""; !strings.Contains(said, words); {
		select {
		case said = <-l:
		case <-late:
			t.Fatalf("for %v it does not say %q", limit, words)
		}
	}
}

// TestLateMemberIsAskedAgainAtOnce: a server whose disk is from when it was alone hears of the others from its
// member, which may take seconds to answer. Were its API server ready before, it would take the virtual IP.
func TestLateMemberIsAskedAgainAtOnce(t *testing.T) {
	t.Parallel()
	a := newRoutes(t).agent
	late, end := startEtcdIn(t, t.TempDir())
	end()
	a.server.members.Register = membership.NewRegister(late)
	log := watching(t, a)
	log.await(t, 20*time.Second, "cannot follow cluster.yaml")
	log.await(t, askEvery-time.Second, "cannot follow cluster.yaml") // it has waited for an answer for a second of that
}

// TestChangeIsTriedAgain: a server hears of each change once. One that it cannot write down, as
// on a full disk, it follows as soon as it can, and says so meanwhile.
func TestChangeIsTriedAgain(t *testing.T) {
	t.Parallel()
	r := newRoutes(t)
	a, log := r.agent, watching(t, r.agent)

	inTheWay := filepath.Join(a.etc, "cluster.yaml")
	if err := os.Mkdir(inTheWay, 0o700); err != nil {
		t.Fatal(err)
	}
	register := a.server.members.Register
	if err := register.SetTimers(t.Context(), 20*time.Millisecond, 200*time.Millisecond); err != nil {
		t.Fatal(err)
	}
	log.await(t, 20*time.Second, inTheWay)
	limited, done := context.WithTimeout(t.Context(), 20*time.Second)
	defer done()
	if !same(a.spec.Load(), r.spec) {
		t.Error("it takes for done what it has not written down")
	}
	if err := os.Remove(inTheWay); err != nil {
		t.Fatal(err)
	}
	want, err := register.Spec(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !same(a.spec.Load(), want) {
		select {
		case <-tick.C:
		case <-limited.Done():
			t.Fatal("there is room again, and it goes on with the cluster.yaml of before")
		}
	}
	if disk, err := os.ReadFile(inTheWay); err != nil || !strings.Contains(string(disk), "200ms") {
		t.Errorf("on the disk is %s, %v", disk, err)
	}
}

// TestTurnOfNoUseIsGivenBack: a node with a full disk would keep all others from theirs.
func TestTurnOfNoUseIsGivenBack(t *testing.T) {
	t.Parallel()
	a := newRoutes(t).agent
	register := a.server.members.Register
	if mine, err := register.TakeTurn(t.Context(), a.machine.Node.Name); err != nil || !mine {
		t.Fatal("it does not get the turn:", err)
	}
	if waits := a.useTurn(t.Context(), register, func() error { return os.ErrPermission }); waits != os.ErrPermission.Error() {
		t.Errorf("it waits for %q", waits)
	}
	if theirs, err := register.TakeTurn(t.Context(), "cp2"); err != nil || !theirs {
		t.Error("another does not get the turn:", err)
	}
}

// TestStartedBy: an agent that starts again knows by which cluster.yaml its
// components run, and takes it for nobody else's.
func TestStartedBy(t *testing.T) {
	old, err := cluster.New("demo", 3, 0)
	if err != nil {
		t.Fatal(err)
	}
	latest, err := old.WithTimers(20*time.Millisecond, 200*time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	node := latest.Spec.Nodes[0]
	moved, other := node, node
	moved.Address, other.Role = "198.18.0.99", cluster.RoleWorker
	for _, test := range []struct {
		name    string
		write   func(file string) error
		joining bool
		node    cluster.Node
		want    *cluster.Spec
	}{
		{"it runs", func(file string) error { return startBy(file, old) }, false, node, old},
		{"first start", func(string) error { return nil }, false, node, latest},
		{"garbage", func(file string) error { return os.WriteFile(file, []byte("x: ["), 0o600) }, false, node, latest},
		{"it joins", func(file string) error { return startBy(file, old) }, true, node, latest},
		{"it has moved", func(file string) error { return startBy(file, old) }, false, moved, latest},
		{"another of its name", func(file string) error { return startBy(file, old) }, false, other, latest},
	} {
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		if err := test.write(file); err != nil {
			t.Fatal(err)
		}
		if got := startedBy(file, membership.Disk{Spec: latest, Joining: test.joining}, test.node); !same(got, test.want) {
			t.Errorf("%s: got timers %v", test.name, got.Spec.Etcd)
		}
	}
}

// TestOlderFilesOnlyForWhatIsOutdated: a balancer would drop the servers that have joined since its machine started, and on a full
// disk the agent would not come up.
func TestOlderFilesOnlyForWhatIsOutdated(t *testing.T) {
	dir := t.TempDir()
	components := func(age string) []component.Component {
		return []component.Component{
			{Name: "endpoint", Files: []component.File{{Path: filepath.Join(dir, "endpoint"), Data: []byte(age), Mode: 0o600, Reread: true}}},
			{Name: "kubelet", Files: []component.File{{Path: filepath.Join(dir, "kubelet"), Data: []byte(age), Mode: 0o600}}},
		}
	}
	if err := writeOutdated(components("old"), components("new")); err != nil {
		t.Fatal(err)
	}
	if written, err := os.ReadDir(dir); err != nil || len(written) != 1 || written[0].Name() != "kubelet" {
		t.Errorf("it has written %v: %v", written, err)
	}
}
