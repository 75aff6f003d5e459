//go:build lab

package lab_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	// followed is how long a lead may be nobody's: upstream's times would make it 13
	// to 23 s.
	followed = 9 * time.Second
	// usual is what it should be; more is told, but is no failure on a busy host.
	usual = 2500 * time.Millisecond
)

// programs are those that the servers elect one of.
var programs = []string{"kube-scheduler", "kube-controller-manager"}

// lead is a line of `kuorum leader -o json`.
type lead struct {
	What, Leader string
	Term         int
	Since        time.Time
}

func (l *lab) leads(t *testing.T) map[string]lead {
	t.Helper()
	var list struct{ Items []lead }
	if err := json.Unmarshal([]byte(l.run(t, "leader", "-o", "json")), &list); err != nil {
		t.Fatal(err)
	}
	leads := map[string]lead{}
	for _, item := range list.Items {
		leads[item.What] = item
	}
	return leads
}

// change is a line of `kuorum leader --history -o json`.
type change struct{ From, To, Why string }

// awaitChange waits for the history to have a change of the last minute, from one
// server to another, or to any if that is empty, with the words as a reason.
func (l *lab) awaitChange(t *testing.T, what string, want change) {
	t.Helper()
	eventually(t, 10*time.Second, func() error {
		var list struct{ Items []change }
		if err := json.Unmarshal([]byte(l.run(t, "leader", "--history", what, "--since", "1m", "-o", "json")), &list); err != nil {
			return err
		}
		for _, c := range list.Items {
			if c.From == want.From && c.To != "" && (want.To == "" || c.To == want.To) && strings.Contains(c.Why, want.Why) {
				return nil
			}
		}
		return fmt.Errorf("%s: nothing like %+v among %+v", what, want, list.Items)
	})
}

// history is every version of a Lease since it was first asked for.
type history struct {
	mu       sync.Mutex
	versions []coordinationv1.Lease
	stop     func()
}

func (l *lab) leases(t *testing.T) coordination.LeaseInterface {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("", filepath.Join(tests.dir, "labs", l.name, "admin.conf"))
	if err != nil {
		t.Fatal(err)
	}
	config.QPS = -1
	client, err := coordination.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	return client.Leases("kube-system")
}

// follow watches a lease until the test ends. A watch that ends with its API server
// goes on from the version that was seen last, so none is missed.
func (l *lab) follow(t *testing.T, name string) *history {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	leases := l.leases(t)
	first, err := leases.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		cancel()
		t.Fatal(err)
	}
	h := &history{versions: []coordinationv1.Lease{*first}}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			h.watch(ctx, leases, name)
		}
	}()
	h.stop = sync.OnceFunc(func() {
		cancel()
		<-done
	})
	t.Cleanup(h.stop)
	return h
}

func (h *history) watch(ctx context.Context, leases coordination.LeaseInterface, name string) {
	watcher, err := leases.Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + name, ResourceVersion: h.last().ResourceVersion})
	if err != nil {
		select {
		case <-ctx.Done():
		case <-time.After(50 * time.Millisecond):
		}
		return
	}
	defer watcher.Stop()
	for event := range watcher.ResultChan() {
		if lease, ok := event.Object.(*coordinationv1.Lease); ok {
			h.mu.Lock()
			h.versions = append(h.versions, *lease)
			h.mu.Unlock()
		}
	}
}

func (h *history) last() coordinationv1.Lease {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.versions[len(h.versions)-1]
}

func identity(lease coordinationv1.Lease) string {
	if lease.Spec.HolderIdentity == nil {
		return ""
	}
	return *lease.Spec.HolderIdentity
}

func node(identity string) string {
	name, _, _ := strings.Cut(identity, "_")
	return name
}

// awaitOther waits for another process than that of identity to hold the lease.
func (h *history) awaitOther(t *testing.T, than string) string {
	t.Helper()
	var now string
	eventually(t, followed, func() error {
		if now = identity(h.last()); now == "" || now == than {
			return fmt.Errorf("%q holds the lease", now)
		}
		return nil
	})
	return now
}

// check is oneAtATime for a lease that was given up: it is soon another's.
func (h *history) check(t *testing.T, what string) {
	t.Helper()
	if longest := h.oneAtATime(t, what); longest > followed {
		t.Errorf("%s: the lease was nobody's for %v", what, longest)
	}
}

// oneAtATime ends the watch and fails if a lease went from one holder to another that was
// neither given up nor had run out: then two would have led at once. It tells the
// longest time for which the lease was nobody's. All machines have the host's clock.
func (h *history) oneAtATime(t *testing.T, what string) (longest time.Duration) {
	t.Helper()
	h.stop()
	for i, next := range h.versions[1:] {
		before := h.versions[i]
		holder, heir := identity(before), identity(next)
		if heir == "" || holder == heir {
			continue
		}
		since := before.Spec.RenewTime.Time
		if holder != "" {
			since = since.Add(time.Duration(*before.Spec.LeaseDurationSeconds) * time.Second)
			if next.Spec.AcquireTime.Time.Before(since) {
				t.Errorf("%s: %s took the lease at %v, and it was %s's until %v", what, heir, next.Spec.AcquireTime, holder, since)
			}
		}
		longest = max(longest, next.Spec.AcquireTime.Sub(since))
	}
	t.Logf("%s: the lease was nobody's for %v at most", what, longest.Round(time.Millisecond))
	return longest
}

// TestDeadLeaderIsFollowedAtOnce kills the scheduler and the controller-manager that
// are at work: another is within seconds, since the agent gives up the lease of what
// it has seen die.
func TestDeadLeaderIsFollowedAtOnce(t *testing.T) {
	l := threeServers(t)
	for _, program := range programs {
		t.Run(program, func(t *testing.T) {
			l.awaitReady(t)
			h := l.follow(t, program)
			holder := identity(h.last())
			pid := l.pids(t, node(holder))[program]
			l.on(t, node(holder), "hostname", "Host.example.com") // as machines of operators are called
			defer l.on(t, node(holder), "hostname", node(holder))
			killed := time.Now()
			l.on(t, node(holder), "kill", "-KILL", strconv.Itoa(pid))
			next := h.awaitOther(t, holder)
			took := h.last().Spec.AcquireTime.Sub(killed)
			t.Logf("%s died on %s, and %s leads after %v", program, node(holder), node(next), took.Round(time.Millisecond))
			if took > usual {
				t.Logf("that is more than the usual %v", usual)
			}
			h.check(t, program)
			l.awaitChange(t, strings.TrimPrefix(program, "kube-"), change{node(holder), node(next), "died, and its agent gave the lease up"})
			l.awaitReady(t)
			successor := strconv.Itoa(l.pids(t, node(holder))[program])
			if got := strings.TrimSpace(l.on(t, node(holder), "nsenter", "--uts", "--target", successor, "hostname")); got != node(holder) {
				t.Errorf("the next %s of %s would sign its lease as %s", program, node(holder), got)
			}
		})
	}
}

// TestStandbyIsCalled: cp2's scheduler dies whenever it leads. Once its pauses are long, another server's starts again and
// so takes the lease at once; in a round in which one happens to look first, none has to.
func TestStandbyIsCalled(t *testing.T) {
	l := threeServersBeside(t)
	const victim = "kube-scheduler"
	h := l.follow(t, victim)
	standbys := func() [2]int { return [2]int{l.pids(t, "cp1")[victim], l.pids(t, "cp3")[victim]} }
	patiently(t, 2*time.Minute, func() error {
		if r := try(t, "-c", l.name, "leader", "move", "scheduler", "cp2"); r.code != 0 {
			return errors.New(r.talk)
		}
		l.awaitReady(t)
		holder, before := identity(h.last()), standbys()
		if node(holder) != "cp2" {
			return fmt.Errorf("%q leads", holder)
		}
		l.on(t, "cp2", "kill", "-KILL", strconv.Itoa(l.pids(t, "cp2")[victim]))
		if next := h.awaitOther(t, holder); node(next) == "cp2" || standbys() == before {
			return fmt.Errorf("%s leads, and no standby was called", next)
		}
		return nil
	})
	h.oneAtATime(t, victim)
	l.awaitReady(t)
}

// TestFormerLeaderIsKilled: one that stands still while another takes its lease never wakes up. It would work beside that for
// 10 s. The lease is wiped here, as upstream's programs may do with another's, so that nobody waits for it to run out.
func TestFormerLeaderIsKilled(t *testing.T) {
	l := threeServers(t)
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	for _, program := range programs {
		l.awaitReady(t)
		h := l.follow(t, program)
		seen := h.last()
		eventually(t, followed, func() error { // by then its agent has heard of it too
			if now := h.last(); identity(now) == "" || now.ResourceVersion == seen.ResourceVersion {
				return errors.New("the lease is not renewed")
			}
			return nil
		})
		holder := identity(h.last())
		pid := l.pids(t, node(holder))[program]
		l.fault(t, "pause", node(holder)+"/"+program)
		l.run(t, "kubectl", "-n", "kube-system", "patch", "lease", program, "--type=merge", "-p", `{"spec":{"holderIdentity":""}}`)
		h.awaitOther(t, holder)
		eventually(t, followed, func() error {
			if l.pids(t, node(holder))[program] == pid {
				return fmt.Errorf("%s of %s is still there", program, node(holder))
			}
			if left := l.faults(t); len(left) != 0 {
				return fmt.Errorf("nothing stands still, and there is %+v", left)
			}
			return nil
		})
	}
	l.awaitReady(t)
}

// leadsBoth has the server whose scheduler leads take the lead of the controller managers too. That a move succeeds at
// once is for TestLeaderMove to show, which runs beside no other lab.
func (l *lab) leadsBoth(t *testing.T) (server string) {
	t.Helper()
	patiently(t, time.Minute, func() error {
		if server = l.leads(t)["scheduler"].Leader; server == "" {
			return errors.New("no scheduler leads")
		}
		if r := try(t, "-c", l.name, "leader", "move", "controller-manager", server); r.code != 0 {
			return errors.New(r.talk)
		}
		return nil
	})
	return server
}

// TestLeasesOfALostServerRunOut: where nobody can know that a leader is dead nobody takes its lease before its time, and
// when its machine is back it leads no more.
func TestLeasesOfALostServerRunOut(t *testing.T) {
	const runsOut = 35 * time.Second // upstream's 23 at most, an election of etcd, and a request that was lost in it
	l := threeServersBeside(t)
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	for _, kind := range []string{"cut", "pause"} {
		t.Run(kind, func(t *testing.T) {
			lost := l.leadsBoth(t)
			all, before := map[string]*history{}, l.pids(t, lost)
			for _, program := range programs {
				all[program] = l.follow(t, program)
			}
			l.fault(t, kind, lost)
			for program, h := range all {
				eventually(t, runsOut, func() error {
					if now := node(identity(h.last())); now == "" || now == lost {
						return errors.New("nobody else holds the lease of " + program)
					}
					return nil
				})
			}
			l.run(t, "fault", "heal", lost)
			for _, program := range programs {
				patiently(t, 20*time.Second, func() error {
					if l.pids(t, lost)[program] == before[program] {
						return fmt.Errorf("%s of %s is still there", program, lost)
					}
					return nil
				})
			}
			l.awaitReady(t)
			for program, h := range all {
				h.oneAtATime(t, program)
			}
		})
	}
}

// TestLeaderMove moves each lead to a server that does not lead, from the host and
// from a node.
func TestLeaderMove(t *testing.T) {
	l := threeServers(t)
	servers := []string{"cp1", "cp2", "cp3"}
	for _, what := range []string{"etcd", "scheduler", "controller-manager"} {
		t.Run(what, func(t *testing.T) {
			l.awaitReady(t)
			var all []*history
			for _, program := range programs {
				if program == "kube-"+what {
					all = append(all, l.follow(t, program))
				}
			}
			before := l.leads(t)[what]
			to := servers[(slices.Index(servers, before.Leader)+1)%3]
			steps := l.run(t, "leader", "move", what, to, "--dry-run")
			if now := l.leads(t)[what]; now.Leader != before.Leader || !strings.Contains(steps, "1. ") || !strings.Contains(steps, to) {
				t.Errorf("the dry run printed\n%s\nand %+v became %+v", steps, before, now)
			}
			lulls, began := l.lulls(t, "cp1", "cp2", "cp3"), time.Now()
			l.run(t, "leader", "move", what, to)
			t.Logf("moved within %v", time.Since(began).Round(time.Millisecond))
			if n := l.lulls(t, "cp1", "cp2", "cp3") - lulls; (n > 0) != (what == "etcd") {
				t.Errorf("balancers have had %d lulls", n)
			}
			now := l.leads(t)[what]
			if now.Leader != to || now.Term <= before.Term {
				t.Errorf("%+v became %+v, and %s should lead", before, now, to)
			}
			why := "handed over by order"
			if what == "etcd" {
				why = fmt.Sprintf("elected in term %d", now.Term)
			}
			l.awaitChange(t, what, change{From: before.Leader, Why: why}) // perhaps by way of a third
			eventually(t, 10*time.Second, func() error {
				if since := l.leads(t)[what].Since; since.Before(began) || since.After(time.Now()) {
					return fmt.Errorf("it was moved at %v, and leads since %v", began, since)
				}
				return nil
			})
			if r := try(t, "-c", l.name, "leader", "move", what, to); r.code != 0 || !strings.Contains(r.talk, "already") {
				t.Errorf("once more: exit code %d: %s", r.code, r.talk)
			}
			for _, h := range all {
				h.check(t, what)
			}
			l.on(t, "cp2", "kuorum", "leader", "move", what)
			if again := l.leads(t)[what]; again.Leader == to || again.Leader == "" {
				t.Errorf("moved from a node to whoever is ready, and %+v", again)
			}
		})
	}
	l.awaitReady(t)
	t.Run("refused", func(t *testing.T) {
		leader := l.leads(t)["scheduler"].Leader
		frozen := servers[(slices.Index(servers, leader)+1)%3]
		pid := strconv.Itoa(l.pids(t, frozen)["kube-scheduler"])
		l.on(t, frozen, "kill", "-STOP", pid)
		defer l.on(t, frozen, "kill", "-CONT", pid)
		for _, tc := range []struct {
			to   string
			code int
		}{{frozen, 5}, {"cp9", 2}} {
			if r := try(t, "-c", l.name, "leader", "move", "scheduler", tc.to); r.code != tc.code {
				t.Errorf("moving to %s ends with %d, want %d: %s", tc.to, r.code, tc.code, r.talk)
			}
		}
		if now := l.leads(t)["scheduler"].Leader; now != leader {
			t.Errorf("%s led, and %s does now", leader, now)
		}
	})
}

// TestStoppedServerHandsOver shuts a server down that leads all: others are at work
// at once.
func TestStoppedServerHandsOver(t *testing.T) {
	l := threeServers(t)
	const leader = "cp3"
	for _, what := range []string{"scheduler", "controller-manager", "etcd"} {
		l.run(t, "leader", "move", what, leader)
		l.awaitReady(t)
	}
	all := map[string]*history{}
	for _, program := range programs {
		all[program] = l.follow(t, program)
	}
	t.Cleanup(func() {
		l.run(t, "lab", "start", leader)
		l.awaitReady(t)
	})
	lulls := l.lulls(t, "cp1", "cp2", "cp3")
	l.run(t, "lab", "stop", leader)
	for program, h := range all {
		eventually(t, followed, func() error {
			if now := node(identity(h.last())); now == "" || now == leader {
				return errors.New("nobody else holds the lease of " + program)
			}
			return nil
		})
		h.check(t, program)
	}
	if now := l.leads(t)["etcd"].Leader; now == leader || now == "" {
		t.Errorf("etcd is led by %q", now)
	}
	if l.lulls(t, "cp1", "cp2", "cp3") == lulls {
		t.Errorf("etcd has handed over in no lull:\n%s", l.run(t, "logs", leader, "agent", "--tail", "20"))
	}
}

// lulls is how many the balancers of these nodes have had, together.
func (l *lab) lulls(t *testing.T, nodes ...string) (n int) {
	t.Helper()
	for _, name := range nodes {
		n += strings.Count(l.run(t, "logs", name, "endpoint"), "a lull begins")
	}
	return n
}
