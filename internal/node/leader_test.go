package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/history"
	"kuorum/internal/pause"
	"kuorum/internal/supervise"
)

// election is an API server with one Lease.
type election struct {
	mu      sync.Mutex
	holder  string // HOSTNAME_UUID
	at      time.Time
	paths   []string
	updates []string
	opens   time.Time // it answers from then on
}

func (e *election) Get(_ context.Context, path string, into any) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if time.Now().Before(e.opens) {
		return errors.New("connection refused")
	}
	e.paths = append(e.paths, path)
	return json.Unmarshal(fmt.Appendf(nil, `{"metadata":{"resourceVersion":"1"},"spec":{"holderIdentity":%q,"acquireTime":%q,"renewTime":%q}}`,
		e.holder, e.at.Format(time.RFC3339Nano), e.at.Format(time.RFC3339Nano)), into)
}

func (e *election) Update(_ context.Context, path, body string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.holder, e.updates = "", append(e.updates, path+" "+body)
	return nil
}

func (e *election) take(holder string, at time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.holder, e.at = holder, at
}

func (e *election) since() time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.at
}

func (e *election) of() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.holder
}

func testBook(t *testing.T, node string) *history.Book {
	t.Helper()
	dir := t.TempDir()
	return history.NewBook(filepath.Join(dir, "leaders.jsonl"), filepath.Join(dir, "vip.jsonl"), node)
}

// written are the changes in the book of a, without times.
func written(t *testing.T, a *Agent) (changes []history.Change) {
	t.Helper()
	account, err := a.book.Account(func(string) string { return "" })
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range account.Changes {
		if c.At.IsZero() {
			t.Errorf("%+v has no time", c)
		}
		c.At = time.Time{}
		changes = append(changes, c)
	}
	return changes
}

// TestLeaseIsReleasedHoweverLate: the server that has led is back an hour before the others, or has been on all the time.
func TestLeaseIsReleasedHoweverLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &election{holder: "cp1_x", at: time.Now().Add(-time.Minute), opens: time.Now().Add(time.Hour)}
		var log bytes.Buffer
		a := testAgent(&log)
		a.machine.Node.Name, a.complete, a.book = "cp1", make(chan struct{}), testBook(t, "cp1")
		a.server = &server{leases: e}
		close(a.complete)
		a.releaseLease(t.Context(), cluster.SchedulerName, cluster.DefaultElection(cluster.SchedulerName), time.Now())
		if late := time.Since(e.opens); e.of() != "" || late > 2*time.Second {
			t.Errorf("%v after the API came %q holds the lease: %s", late, e.of(), &log)
		}
	})
}

// TestMourn: the two programs that are elected are mourned, by the lease that
// cluster.yaml names, and not before the node has joined.
func TestMourn(t *testing.T) {
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	spec.Spec.Kubernetes.Scheduler.LeaderElection.ResourceName = "own"
	var log bytes.Buffer
	e := &election{}
	a := testAgent(&log)
	a.machine.Spec, a.machine.Node, a.complete, a.book = spec, spec.Spec.Nodes[0], make(chan struct{}), testBook(t, "cp1")
	list := func() []supervise.Process {
		return []supervise.Process{{Name: "etcd"}, {Name: cluster.ControllerManagerName}, {Name: cluster.SchedulerName}}
	}
	for _, p := range a.mourn(list()) {
		if p.Died != nil {
			t.Errorf("%s is mourned on a node that is no server", p.Name)
		}
	}
	a.server = &server{leases: e}
	processes := a.mourn(list())
	if processes[0].Died != nil || processes[1].Died == nil || processes[2].Died == nil {
		t.Fatal("the wrong processes are mourned")
	}
	died := time.Now()
	e.take("cp1_x", died.Add(-time.Minute))
	processes[2].Died(t.Context(), died, 0)
	if len(e.paths) != 0 {
		t.Errorf("a node that joins has asked for %v: the lease may be that of the machine in whose place it comes", e.paths)
	}
	close(a.complete)
	processes[2].Died(t.Context(), died, 0)
	if len(e.updates) != 1 || !strings.Contains(e.updates[0], "/namespaces/kube-system/leases/own ") || !strings.Contains(log.String(), "the lease of a dead component is released") {
		t.Errorf("updates %v, log %s", e.updates, &log)
	}
	e.take("cp2_x", died.Add(-time.Minute))
	processes[1].Died(t.Context(), died, 0)
	if len(e.updates) != 1 || e.of() != "cp2_x" {
		t.Errorf("another's lease was released: %v", e.updates)
	}
	want := []history.Change{{What: "scheduler", From: "cp1", Why: "kube-scheduler of cp1 died, and its agent gave the lease up", By: "cp1"}}
	if diff := cmp.Diff(want, written(t, a)); diff != "" {
		t.Errorf("written down (-want +got):\n%s", diff)
	}
}

// schedulers is a village of so many servers, in which cp1 leads and the others stand by. Real processes stand for the schedulers; a start of one
// takes a lease that is free, as upstream's does. Nothing else does.
func schedulers(t *testing.T, servers int) (*village, *election) {
	t.Helper()
	spec, err := cluster.New("demo", servers, 1)
	if err != nil {
		t.Fatal(err)
	}
	v, e := newVillageOf(t, spec), &election{}
	for _, n := range spec.Servers() {
		name, a := n.Name, v.agents[n.Name]
		_, a.server.api = testAPI(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
		a.server.leases = e
		a.options.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
		a.complete = make(chan struct{})
		close(a.complete)
		starts := 0
		s, err := supervise.New(t.TempDir(), slog.New(slog.DiscardHandler), []supervise.Process{{
			Name: cluster.SchedulerName, Path: "/bin/sleep", Args: []string{"100"},
			May: func(context.Context) error {
				if starts++; e.of() == "" {
					e.take(fmt.Sprintf("%s_%d", name, starts), time.Now())
				}
				return nil
			},
			Died: func(_ context.Context, at time.Time, _ time.Duration) { // what upstream's does when it is told to end
				if strings.HasPrefix(e.of(), name+"_") && at.After(e.since()) {
					e.take("", time.Now())
				}
			},
		}})
		if err != nil {
			t.Fatal(err)
		}
		a.supervisor = s
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- s.Run(ctx) }()
		t.Cleanup(func() {
			cancel()
			if err := errors.Join(<-ran, s.Stop(context.WithoutCancel(t.Context()))); err != nil {
				t.Error(err)
			}
		})
		limited, done := context.WithTimeout(t.Context(), 20*time.Second)
		defer done()
		if err := s.Wait(limited); err != nil {
			t.Fatal(err)
		}
	}
	if e.of() != "cp1_1" {
		t.Fatalf("%s leads", e.of())
	}
	return v, e
}

// TestVacancyIsFilled: a standby starts again only for a free lease that the dead one's next would leave so for long, and
// only while another stands by: what keeps one from starting may keep all.
func TestVacancyIsFilled(t *testing.T) {
	v, e := schedulers(t, 3)
	died := v.agents["cp1"].mourn([]supervise.Process{{Name: cluster.SchedulerName}})[0].Died
	standby := v.agents["cp2"].supervisor.States()[0].PID
	leftAlone := func(why, holder string, ago, backoff time.Duration) {
		t.Helper()
		e.take(holder, time.Now().Add(-ago))
		if died(t.Context(), time.Now().Add(-ago), backoff); v.agents["cp2"].supervisor.States()[0].PID != standby {
			t.Fatalf("the standby was ended, though %s", why)
		}
	}
	leftAlone("the next starts soon", "cp1_1", 0, 500*time.Millisecond)
	leftAlone("the pause is over", "cp1_1", time.Minute, 10*time.Second)
	leftAlone("another leads", "cp3_1", 0, time.Minute)
	limited, done := context.WithTimeout(t.Context(), 20*time.Second)
	defer done()
	if err := v.agents["cp3"].supervisor.Restart(limited, cluster.SchedulerName, func(context.Context) error {
		leftAlone("it is the last", "cp1_1", 0, time.Minute)
		e.take("cp1_1", time.Now()) // or cp3 takes it as it starts
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if err := v.agents["cp3"].supervisor.Wait(limited); err != nil {
		t.Fatal(err)
	}
	for e.of() != "cp2_2" { // on a busy host a report may come too late
		if died(limited, time.Now(), time.Minute); !pause.For(limited, 10*time.Millisecond) {
			t.Fatalf("%q leads", e.of())
		}
	}
}

// TestHandOver: cp1 leads and is asked to hand over, over the agents' API.
func TestHandOver(t *testing.T) {
	v, e := schedulers(t, 2)
	began := time.Now()
	pid := func(name string) int { return v.agents[name].supervisor.States()[0].PID }
	// Both are awaited: the heir's stand-in has the lease a moment before its process runs.
	bothRun := func() {
		t.Helper()
		limited, done := context.WithTimeout(t.Context(), 20*time.Second)
		defer done()
		if err := errors.Join(v.agents["cp1"].supervisor.Wait(limited), v.agents["cp2"].supervisor.Wait(limited)); err != nil {
			t.Fatal(err)
		}
	}
	first, second := pid("cp1"), pid("cp2")

	var moved agent.LeadMoved
	err := v.post(t, "w1", "cp1", order{agent.LeadPath, agent.LeadOrder{Program: cluster.SchedulerName}, &moved})
	if !isRefused(err) || pid("cp1") != first {
		t.Errorf("a worker has moved the lead: %v", err)
	}
	if err := v.post(t, "cp2", "cp1", order{agent.LeadPath, agent.LeadOrder{Program: "etcd"}, &moved}); err == nil || pid("cp1") != first {
		t.Errorf("there is no lease of etcd: %v", err)
	}
	// cp2 does not lead: nothing happens there, and the caller hears who does.
	if err := v.post(t, "somebody", "cp2", order{agent.LeadPath, agent.LeadOrder{Program: cluster.SchedulerName, To: "cp1"}, &moved}); err != nil || moved.Leader != "cp1" || pid("cp2") != second {
		t.Errorf("got %+v, %v", moved, err)
	}
	if err := v.post(t, "somebody", "cp1", order{agent.LeadPath, agent.LeadOrder{Program: cluster.SchedulerName}, &moved}); err != nil || moved.Leader != "cp2" || e.of() != "cp2_2" {
		t.Errorf("got %+v, %v, and %s leads", moved, err, e.of())
	}
	bothRun()
	if pid("cp1") == first || pid("cp2") == second || e.of() != "cp2_2" {
		t.Errorf("after %v the processes are %d and %d, as before %d and %d; %s leads", time.Since(began), pid("cp1"), pid("cp2"), first, second, e.of())
	}
	v.agents["cp1"].yieldLeads(t.Context())
	if e.of() != "cp2_2" {
		t.Errorf("a server that does not lead has handed over to %s", e.of())
	}
	// A standby that leads by now is left alone.
	leading := pid("cp2")
	if err := v.post(t, "cp1", "cp2", order{agent.StandbyPath, agent.LeadOrder{Program: cluster.SchedulerName}, nil}); err != nil || pid("cp2") != leading {
		t.Errorf("the leader was restarted as a standby: %v", err)
	}
	stopping, goesOn := context.WithCancel(t.Context())
	v.agents["cp2"].yieldLeads(stopping)
	if await(stopping, 200*time.Millisecond, func() bool { return pid("cp2") != 0 }); e.of() != "cp1_3" || pid("cp2") != 0 {
		t.Errorf("cp2 is about to stop, %s leads, and its own is process %d", e.of(), pid("cp2"))
	}
	goesOn()
	bothRun()
	for _, c := range []struct{ outdated, leads string }{{"etcd", "cp1_3"}, {cluster.SchedulerName, "cp2_4"}} {
		if v.agents["cp1"].yieldOutdated(t.Context(), c.outdated); e.of() != c.leads {
			t.Errorf("cp1 is about to replace %s, and %s leads", c.outdated, e.of())
		}
	}
	for name, want := range map[string][]history.Change{
		"cp1": {
			{What: "scheduler", From: "cp1", To: "cp2", Why: "handed over by order", By: "cp1"},
			{What: "scheduler", From: "cp1", To: "cp2", Why: "handed over, since cp1 replaces it", By: "cp1"},
		},
		"cp2": {{What: "scheduler", From: "cp2", To: "cp1", Why: "handed over, since cp2 stops", By: "cp2"}},
	} {
		if diff := cmp.Diff(want, written(t, v.agents[name])); diff != "" {
			t.Errorf("%s has written down (-want +got):\n%s", name, diff)
		}
	}
}

// TestTellHistory: whoever has a certificate may ask, a worker has nothing to tell.
func TestTellHistory(t *testing.T) {
	v := newVillageApart(t, 1)
	for _, name := range []string{"cp1", "e1"} {
		for i, second := range []int64{100, 200} {
			err := v.agents[name].book.See(history.Sight{What: history.Scheduler, Holder: "cp1", Term: uint64(i) + 1, Since: time.Unix(second, 0)}, "")
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, caller := range []string{"somebody", "cp2", "w1"} {
		for _, node := range []string{"cp1", "e1"} {
			var account history.Account
			if err := v.post(t, caller, node, order{history.Path, nil, &account}); err != nil || len(account.Changes) != 2 {
				t.Errorf("%s asks %s and hears %+v, %v", caller, node, account, err)
			}
		}
	}
	if err := v.post(t, "somebody", "w1", order{history.Path, nil, nil}); err == nil {
		t.Error("a worker has a history")
	}
}

// raft is a member that counts what it is asked.
type raft struct {
	status  cluster.EtcdStatus
	members int    // how often its list was asked for
	agreed  uint64 // the term that it tells once a quorum has answered; 0: none does
}

func (r *raft) Agrees(context.Context) bool {
	r.status.Term = max(r.status.Term, r.agreed)
	return r.agreed != 0
}

func (r *raft) Statuses(context.Context) []cluster.EtcdStatus {
	s := r.status
	s.Members = nil
	return []cluster.EtcdStatus{s}
}

func (r *raft) Status(context.Context) cluster.EtcdStatus {
	r.members++
	return r.status
}

// TestLookAtEtcd: the member list is asked for only when another leads, and what is not
// known is left out.
func TestLookAtEtcd(t *testing.T) {
	members := []cluster.EtcdMember{{ID: "a1", Name: "cp1"}, {ID: "a2", Name: "cp2"}, {ID: "a3"}}
	r, led := &raft{}, &ledMember{}
	for _, step := range []struct {
		leader string
		term   uint64
		fails  string
		want   string // who leads; empty: it is left out
		asked  int
	}{
		{"", 1, "", "", 0},
		{"a1", 2, "", "cp1", 1},
		{"a1", 2, "", "cp1", 1},
		{"", 3, "", "", 1},
		{"a1", 2, "off", "", 1},
		{"a1", 2, "", "cp1", 1},
		{"a1", 4, "", "cp1", 2},
		{"a2", 5, "", "cp2", 3},
		{"a1", 5, "", "cp1", 4}, // of another etcd, in its place
		{"a3", 6, "", "", 5},
		{"a9", 7, "", "", 6},
	} {
		r.status = cluster.EtcdStatus{Error: step.fails, Leader: step.leader, Term: step.term, Members: members}
		r.agreed = step.term
		got, want := led.look(t.Context(), r), []history.Sight(nil)
		if step.want != "" {
			want = []history.Sight{{What: history.Etcd, Holder: step.want, Term: step.term}}
		}
		if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(history.Sight{}, "Since")); diff != "" || r.members != step.asked {
			t.Errorf("%+v: its list was asked for %d times (-want +got):\n%s", step, r.members, diff)
		}
	}
}

// TestNoElectionIsMadeUp: a member that catches up names today's leader with an old term, and a look may be written
// down after a handover that came later.
func TestNoElectionIsMadeUp(t *testing.T) {
	r := &raft{status: cluster.EtcdStatus{Leader: "a2", Term: 2, Members: []cluster.EtcdMember{{ID: "a2", Name: "cp2"}}}}
	led := &ledMember{}
	if got := led.look(t.Context(), r); got != nil {
		t.Errorf("while it is behind it sees %+v", got)
	}
	r.agreed = 3
	seen := led.look(t.Context(), r)
	if len(seen) != 1 || seen[0].Term != 3 {
		t.Fatalf("when it has caught up it sees %+v", seen)
	}
	dir := t.TempDir()
	book := history.NewBook(filepath.Join(dir, "leaders"), filepath.Join(dir, "vip"), "cp2")
	err := errors.Join(book.Explain(history.Sight{What: history.Etcd, Holder: "cp1", Term: 4}, "handed over"), book.See(seen[0], ""))
	if account, other := book.Account(nil); err != nil || other != nil || len(account.Changes) != 1 {
		t.Errorf("it tells %+v: %v, %v", account, err, other)
	}
}

func TestSightOf(t *testing.T) {
	now := time.Unix(100, 0)
	got := sightOf(cluster.LeaseStatus{
		Name: cluster.ControllerManagerName, Holder: "cp1", Since: now, Renewed: now.Add(time.Second), Lasts: cluster.Duration(15 * time.Second), Transitions: 3,
	})
	want := history.Sight{What: history.ControllerManager, Holder: "cp1", Term: 3, Since: now, Renewed: now.Add(time.Second), Lasts: 15 * time.Second}
	if diff := cmp.Diff(want, got); diff != "" || ledWord(cluster.SchedulerName) != history.Scheduler {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestSilentHeirCostsOneLeadOnly: a handover that gets no answer leaves the others their time, and holds the stop up for no longer.
func TestSilentHeirCostsOneLeadOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun, handedOver := time.Now(), false
		silent := func(ctx context.Context) { <-ctx.Done() }
		slow := func(ctx context.Context) {
			select {
			case <-time.After(yieldPatience - time.Millisecond):
				handedOver = true
			case <-ctx.Done():
			}
		}
		atOnce(t.Context(), silent, slow, silent)
		if took := time.Since(begun); !handedOver || took != yieldPatience {
			t.Errorf("after %v of %v the slow one has handed over: %v", took, yieldPatience, handedOver)
		}
	})
}
