package node

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/datadir"
	"kuorum/internal/etcd"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/supervise"
	"kuorum/internal/testnet"
)

// TestOthersMarks: all others are asked at once, whoever refuses costs nothing, and
// whoever is silent no more than it may.
func TestOthersMarks(t *testing.T) {
	marks := []datadir.Mark{{Cluster: "c1", Member: "a3", Index: 7}}
	for name, test := range map[string]struct {
		how  map[string]string // of cp1, cp2: answers, refuses, silent, malformed
		want []datadir.Mark
		took time.Duration
	}{
		"both answer":             {map[string]string{"cp1": "answers", "cp2": "answers"}, append(marks, marks...), 0},
		"both refuse":             {map[string]string{"cp1": "refuses", "cp2": "refuses"}, nil, 0},
		"one refuses":             {map[string]string{"cp1": "refuses", "cp2": "answers"}, marks, 0},
		"one is off":              {map[string]string{"cp1": "silent", "cp2": "answers"}, marks, marksMore},
		"all others are off":      {map[string]string{"cp1": "silent", "cp2": "silent"}, nil, marksWait},
		"no etcd, and one is off": {map[string]string{"cp1": "no etcd", "cp2": "silent"}, nil, marksWait},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { askOthers(t, test.how, marks, test.want, test.took) })
		})
	}
}

// ways are how the agents of all servers are reached, by their addresses: through pipes, for
// synctest. how says of each whether it refuses or is silent; the others answer by their api.
func (r *routes) ways(t *testing.T, how map[string]string, api func(server string) http.Handler) map[string]func(context.Context) (net.Conn, error) {
	t.Helper()
	ways := map[string]func(context.Context) (net.Conn, error){}
	for _, n := range r.spec.Servers() {
		door := testnet.NewPipes()
		config, err := pki.ServerTLS(r.set.Agents.Pair().Cert, r.pair(t, n))
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: membersOnly(api(n.Name)), TLSConfig: config, ReadHeaderTimeout: time.Minute, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
		go func() { _ = server.ServeTLS(door, "", "") }()
		t.Cleanup(func() { _ = server.Close() })
		ways[net.JoinHostPort(n.Address, strconv.Itoa(agent.Port))] = func(ctx context.Context) (net.Conn, error) {
			switch how[n.Name] {
			case "refuses":
				return nil, syscall.ECONNREFUSED
			case "silent":
				select { // as the agents' own dialer; http does not end it with the request
				case <-ctx.Done():
				case <-time.After(1500 * time.Millisecond):
				}
				return nil, syscall.ETIMEDOUT
			}
			return door.Dial(ctx)
		}
	}
	return ways
}

func askOthers(t *testing.T, how map[string]string, marks, want []datadir.Mark, took time.Duration) {
	spec, err := cluster.New("demo", 3, 1)
	if err != nil {
		t.Fatal(err)
	}
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &routes{spec: spec, set: set}
	ways := r.ways(t, how, func(server string) http.Handler {
		mux := http.NewServeMux()
		mux.HandleFunc("GET "+membership.MarksPath, agent.Handle(func(*http.Request, nothing) ([]datadir.Mark, error) {
			if how[server] == "no etcd" {
				return nil, errors.New("cannot read /kuorum/marks/ in etcd")
			}
			return marks, nil
		}))
		return mux
	})
	cp3, _ := spec.Node("cp3")
	config, err := pki.ClientTLS(set.Agents.Pair().Cert, r.pair(t, cp3), "")
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{machine: component.Machine{Spec: spec, Node: cp3}, agents: agent.NewClient(config, func(ctx context.Context, address string) (net.Conn, error) {
		if ways[address] == nil || strings.HasPrefix(address, cp3.Address) {
			t.Errorf("%s is asked, which has no other member", address)
			return nil, syscall.ECONNREFUSED
		}
		return ways[address](ctx)
	})}
	a.spec.Store(spec)
	begin := time.Now()
	got := a.othersMarks(t.Context())
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if time.Since(begin) != took {
		t.Errorf("it took %v, want %v", time.Since(begin), took)
	}
	<-time.After(2 * time.Minute) // until idle connections are closed
}

// TestMarksAreServed to every node, as the node's own member has them, and refused at once
// when that does not run.
func TestMarksAreServed(t *testing.T) {
	t.Parallel()
	r := etcdNode(t)
	client, end := startEtcdIn(t, t.TempDir())
	register := membership.NewRegister(client)
	waitSeeded(t, register, r.spec)
	want := datadir.Mark{Cluster: "c1", Member: "a2", Index: 9, At: time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)}
	if err := register.Mark(t.Context(), "e2", want); err != nil {
		t.Fatal(err)
	}
	r.agent.member.etcd = client
	e2, _ := r.spec.Node("e2")
	caller := r.pair(t, e2)
	code, said := r.call(t, &caller, http.MethodGet, membership.MarksPath, nil)
	var got []datadir.Mark
	if err := json.Unmarshal([]byte(said), &got); err != nil || code != http.StatusOK {
		t.Fatalf("%d, %v: %.200s", code, err, said)
	}
	if diff := cmp.Diff([]datadir.Mark{want}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if code, said := r.call(t, nil, http.MethodGet, membership.MarksPath, nil); code != http.StatusUnauthorized {
		t.Errorf("a stranger is answered with %d: %.200s", code, said)
	}
	end()
	if code, said := r.call(t, &caller, http.MethodGet, membership.MarksPath, nil); code != http.StatusInternalServerError {
		t.Errorf("without etcd the answer is %d: %.200s", code, said)
	}
}

// TestOldDataIsHeldBack: etcd does not start from less than it had, and the status tells.
func TestOldDataIsHeldBack(t *testing.T) {
	t.Parallel()
	r := etcdNode(t)
	dir := t.TempDir()
	client, end := startEtcdIn(t, dir)
	waitSeeded(t, membership.NewRegister(client), r.spec)
	had := client.Status(t.Context())
	end()
	m := r.agent.member
	m.etcd, m.metrics = client, etcd.WatchMetrics("http://127.0.0.1:1/metrics")
	m.data = r.agent.newGuard()
	m.data.Dir, m.data.Mark, m.data.Accept = dir, filepath.Join(dir, "mark"), filepath.Join(dir, "accept")
	list := r.agent.holdBack([]supervise.Process{{Name: "containerd"}, {Name: "etcd"}, {Name: "kube-apiserver"}})
	if list[0].May != nil || list[1].May == nil || list[2].May != nil {
		t.Fatalf("held back are %+v", list)
	}
	if err := list[1].May(t.Context()); err != nil || m.status(t.Context()).Old != nil {
		t.Errorf("without a mark: %v", err)
	}
	mark := datadir.Mark{Cluster: had.Cluster, Member: had.ID, Index: had.RaftIndex + 100, At: time.Now()}
	if err := datadir.WriteMark(m.data.Mark, mark); err != nil {
		t.Fatal(err)
	}
	if err := list[1].May(t.Context()); err == nil || !strings.Contains(err.Error(), "older") {
		t.Errorf("it may start from old data: %v", err)
	}
	if old := m.status(t.Context()).Old; old == nil || old.Had != mark.Index || old.Has < had.RaftIndex {
		t.Errorf("the status has %+v", old)
	}
}

// TestRebuildWithoutItsEtcd: a server whose own member does not run can ask nobody who
// is a server, and goes by its own cluster.yaml.
func TestRebuildWithoutItsEtcd(t *testing.T) {
	t.Parallel()
	r := newRoutes(t)
	dead, err := etcd.Dial(etcd.Config{Endpoints: []string{"http://127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dead.Close() })
	s := r.agent.server
	s.etcd, s.members.Register = dead, membership.NewRegister(dead)
	r.agent.member, r.agent.agents = &member{etcd: dead}, s.members.Agents
	r.serveAgain(t)
	admin, err := r.set.AgentClientPair("somebody", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	pair := func(name string) *pki.Pair {
		n, _ := r.spec.Node(name)
		p := r.pair(t, n)
		return &p
	}
	const asks, no = http.StatusServiceUnavailable, http.StatusConflict
	for name, caller := range map[string]struct {
		pair *pki.Pair
		want int
	}{"admin": {&admin, asks}, "itself": {&r.own, asks}, "cp2": {pair("cp2"), asks}, "w1": {pair("w1"), no}} {
		code, said := r.call(t, caller.pair, http.MethodPost, membership.RebuildPath, nothing{})
		if code != caller.want || code == asks && !strings.Contains(said, "no server of the cluster can do that now") {
			t.Errorf("%s: rebuild answers %d, want %d: %.200s", name, code, caller.want, said)
		}
	}
}
