package membership

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/datadir"
	"kuorum/internal/etcd"
	"kuorum/internal/pause"
	"kuorum/internal/pki"
)

func (w *world) workerJoins(t *testing.T, name, address string) Request {
	t.Helper()
	keys, err := pki.NewNodeKeys(cluster.RoleWorker)
	must(t, err)
	r := request(w.token(t, cluster.RoleWorker), name, cluster.RoleWorker, address)
	r.Replace = true // where there is such a node it is dead
	r.Requests, err = keys.Requests()
	must(t, err)
	_, err = w.service.Join(within(t), r)
	must(t, err)
	return r
}

// falls silent: its lease ends.
func (w *world) falls(t *testing.T, name string) {
	t.Helper()
	_, err := w.service.Etcd.Commit(within(t), "test", etcd.Change{Key: alivePrefix + name, Always: true})
	must(t, err)
}

// TestSweep takes back the joins of machines that are silent and no other.
func TestSweep(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	w.workerJoins(t, "w2", "198.18.0.112")
	_, err := w.service.Join(within(t), request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12"))
	must(t, err)
	must(t, w.service.sweep(within(t)))
	if keys, urls := w.left(t); len(keys) != 4 || len(urls) != 2 {
		t.Fatalf("a join that lives was taken back: %q %q", keys, urls)
	}
	must(t, w.service.Register.Mark(within(t), "cp2", datadir.Mark{Member: "a2"}))
	w.falls(t, "cp2")
	must(t, w.service.sweep(within(t)))
	keys, urls := w.left(t)
	if diff := cmp.Diff([]string{joinPrefix + "w2", alivePrefix + "w2"}, keys); diff != "" || len(urls) != 1 {
		t.Errorf("members %q, keys\n%s", urls, diff)
	}
	if _, ok := w.now(t).Node("cp2"); ok {
		t.Error("its node stays")
	}
	w.falls(t, "w2")
	must(t, w.service.sweep(within(t)))
	if keys, _ := w.left(t); len(keys) != 0 || !cmp.Equal(w.now(t), w.spec) {
		t.Errorf("left: %q", keys)
	}
}

// TestLeaseEndsTheSignOfLife: the key that tells of life is tied to the lease
// of the join, and each report renews it.
func TestLeaseEndsTheSignOfLife(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.workerJoins(t, "w2", "198.18.0.112")
	joins, _, err := w.service.Register.joins(within(t))
	must(t, err)
	must(t, w.service.Etcd.Renew(within(t), joins["w2"].Lease))
	short, err := w.service.Etcd.Grant(within(t), 2*time.Second)
	must(t, err)
	_, err = w.service.Etcd.Commit(within(t), "test", etcd.Change{Key: alivePrefix + "w2", Value: []byte("{}"), Always: true, Lease: short})
	must(t, err)
	waitFor(t, "the sweep to see the end of the lease", func() error {
		if err := w.service.sweep(within(t)); err != nil {
			return err
		}
		_, err := w.service.Progress(within(t), Report{Name: "w2"})
		if err == nil {
			return etcd.ErrNoLease // it is still there
		}
		wants(t, err, cluster.ExitRefused, "was taken back")
		return nil
	})
}

// TestTakeBackIsForOneJoin: what was meant for a join that has ended meanwhile
// leaves the next one of that name alone.
func TestTakeBackIsForOneJoin(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	r := w.workerJoins(t, "w2", "198.18.0.112")
	joins, revisions, err := w.service.Register.joins(within(t))
	must(t, err)
	must(t, w.service.Cancel(within(t), r))
	must(t, w.service.takeBack(within(t), joins["w2"], revisions["w2"])) // it is done already
	_, err = w.service.Join(within(t), r)
	must(t, err)
	must(t, w.service.takeBack(within(t), joins["w2"], revisions["w2"]))
	if keys, _ := w.left(t); len(keys) != 2 {
		t.Errorf("the next join was taken back: %q", keys)
	}
}

// TestTakeBackRestoresTheReplaced: a dead worker is in cluster.yaml as before
// when the machine in its place does not arrive.
func TestTakeBackRestoresTheReplaced(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	r := w.workerJoins(t, "w1", "198.18.0.150") // w1's agent does not answer
	if n, _ := w.now(t).Node("w1"); n.Address != "198.18.0.150" {
		t.Fatalf("got %+v", n)
	}
	_, err := w.service.Join(within(t), r) // it tries again
	must(t, err)
	must(t, w.service.Cancel(within(t), r))
	if diff := cmp.Diff(w.spec, w.now(t)); diff != "" {
		t.Error(diff)
	}
}

// TestGone: a node leaves when it was removed, and not because etcd was restored from before it has joined.
func TestGone(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	expect := func(when string, want int) {
		t.Helper()
		if got, err := w.service.Register.Gone(within(t), "w2"); err != nil || got != want {
			t.Errorf("%s: %v, %v", when, got, err)
		}
	}
	expect("before it has joined", -1)
	r := w.workerJoins(t, "w2", "198.18.0.112")
	must(t, w.service.Cancel(within(t), r))
	expect("after its join was taken back", 0)
	w.workerJoins(t, "w2", "198.18.0.112")
	expect("in the cluster again, and younger", 0)
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "w2"})
	must(t, err)
	expect("removed", 1)
}

// TestRebuildTakenBackRemovesNobody: a node that has lost its new member is in the cluster as before.
func TestRebuildTakenBackRemovesNobody(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	cp2, _ := w.spec.Node("cp2")
	_, err := w.service.addAgain(within(t), cp2)
	must(t, err)
	joins, revisions, err := w.service.Register.joins(within(t))
	must(t, err)
	must(t, w.service.takeBack(within(t), joins["cp2"], revisions["cp2"]))
	if times, err := w.service.Register.Gone(within(t), "cp2"); err != nil || times != -1 {
		t.Errorf("it is noted as removed: %d, %v", times, err)
	}
	if diff := cmp.Diff(w.spec, w.now(t)); diff != "" {
		t.Error(diff)
	}
}

// TestOneRebuildAtATime: the second finds the learner of the first, before it has removed anything.
func TestOneRebuildAtATime(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 3)
	w.livesAsLeader(t)
	cp1, _ := w.spec.Node("cp1")
	must(t, Disk{Spec: w.spec, Name: cp1.Name}.Write(w.service.Dir))
	ended := make(chan error)
	for _, name := range []string{"cp2", "cp3"} {
		go func() {
			_, err := w.service.Rejoin(within(t), RejoinRequest{Name: name})
			ended <- err
		}()
	}
	wants(t, errors.Join(<-ended, <-ended), cluster.ExitRefused, "is new itself")
	if _, urls := w.left(t); len(urls) != 2 {
		t.Errorf("the members are %q", urls)
	}
}

// TestRebuildsAtTwoServers: the server that cp2 asks knows nothing of the one that cp3 may have asked.
func TestRebuildsAtTwoServers(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		voters                       int // of three; the last has no agent if it is none
		ordered, down, damaged, want string
	}{
		"cp2 alone":              {voters: 3, ordered: "cp2"},
		"cp3 too":                {voters: 3, ordered: "cp2 cp3", want: "cp3 has been told to rebuild too"},
		"cp3 has ended half way": {voters: 2, ordered: "cp2", want: "cp3 does not say whether it rebuilds"},
		"cp2 is down":            {voters: 3, ordered: "cp2 cp3", down: "cp2"},
		"cp2 is damaged":         {voters: 3, ordered: "cp2 cp3", damaged: "cp2"},
		"one of two is damaged":  {voters: 2, ordered: "cp2", damaged: someMember},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, 3)
			must(t, Disk{Spec: w.spec, Name: "cp1"}.Write(w.service.Dir))
			voters, all := w.spec.Servers()[:tc.voters], cluster.EtcdStatus{Leader: "cp1"}
			for _, n := range voters {
				all.Members = append(all.Members, cluster.EtcdMember{ID: n.Name, Name: n.Name, PeerURLs: []string{peerURL(n)}})
			}
			for id := range strings.FieldsSeq(tc.damaged) {
				all.Alarms = append(all.Alarms, cluster.EtcdAlarm{Member: id, Kind: cluster.AlarmCorrupt})
			}
			for _, n := range voters {
				member := all
				if member.ID = n.Name; n.Name == tc.down {
					member = cluster.EtcdStatus{Error: "connection refused"}
				}
				w.lives(t, n.Name, func(context.Context) cluster.NodeStatus {
					return cluster.NodeStatus{Name: n.Name, Role: n.Role, Etcd: &member, Rebuilding: strings.Contains(tc.ordered, n.Name), Time: time.Now()}
				})
			}
			if _, err := w.service.Rejoin(within(t), RejoinRequest{Name: "cp2"}); tc.want == "" {
				must(t, err)
			} else {
				wants(t, err, cluster.ExitRefused, tc.want)
			}
		})
	}
}

// TestRebuildBesideAMissingVoter: two that need one must not send their operator from one to the other.
func TestRebuildBesideAMissingVoter(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 3) // cp1's agent does not answer
	must(t, Disk{Spec: w.spec, Name: "cp1"}.Write(w.service.Dir))
	_, err := w.service.MayRejoin(within(t), RejoinRequest{Name: "cp2"})
	if p, ok := errors.AsType[*cluster.Problem](err); !ok || p.ExitCode() != cluster.ExitRefused || !strings.Contains(p.Do, "kuorum etcd remove cp1") ||
		!strings.Contains(p.Do, "for good: kuorum node remove cp1") { // without its member it would still be asked whether it rebuilds
		t.Errorf("got %+v", err)
	}
}

func TestRemove(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2) // cp2 is a learner that never starts
	w.livesAsLeader(t)
	_, err := w.service.Etcd.AddLearner(within(t), "https://198.18.0.12:2380")
	must(t, err)
	remove := func(r Removal) (Removed, error) { return w.service.Remove(within(t), w.now(t), r) }
	_, err = remove(Removal{Name: "nobody"})
	wants(t, err, cluster.ExitUsage, `no node "nobody": its nodes are cp1, cp2, w1`)
	_, err = remove(Removal{Name: "cp1", Force: true})
	wants(t, err, cluster.ExitRefused, "cannot remove itself")
	got, err := remove(Removal{Name: "cp2", Dry: true})
	one := cluster.QuorumSum{Voters: 1, Healthy: 1, Quorum: 1}
	if diff := cmp.Diff(Removed{Before: one, After: one}, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
	if _, urls := w.left(t); len(urls) != 2 || len(w.deleted) != 0 || !cmp.Equal(w.now(t), w.spec) {
		t.Fatalf("a dry run did something: %q, %q", urls, w.deleted)
	}
	for _, name := range []string{"cp2", "w1"} {
		_, err = remove(Removal{Name: name})
		must(t, err)
	}
	if _, urls := w.left(t); len(urls) != 1 || !slices.Equal(w.deleted, []string{"cp2", "w1"}) || len(w.now(t).Spec.Nodes) != 1 {
		t.Errorf("left %q %q %+v", urls, w.deleted, w.now(t).Spec.Nodes)
	}
}

// TestRemoveHasTheNodeWithdraw: a server that lives leaves the virtual router while the
// others still listen to it, which they do as long as it is on the list. Any node leaves Services, and their addresses, while the others
// have a way to it. One that does not do so is removed all the same.
func TestRemoveHasTheNodeWithdraw(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		node  string
		noVIP bool
		code  int
	}{
		"a server":                      {"cp2", false, http.StatusOK},
		"a server that cannot":          {"cp2", false, http.StatusConflict},
		"a server without a virtual IP": {"cp2", true, http.StatusOK},
		"a worker":                      {"w1", false, http.StatusOK},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, 2)
			w.livesAsLeader(t)
			_, err := w.service.Register.edit(within(t), "test", func(spec *cluster.Spec) (*cluster.Spec, []etcd.Change, error) {
				next := *spec
				if c.noVIP {
					next.Spec.Endpoint = cluster.Endpoint{Type: cluster.EndpointLocal}
				}
				return &next, nil, nil
			})
			must(t, err)
			listed := make(chan bool, 2) // whether it was, at each time that it was asked
			mux := http.NewServeMux()
			mux.HandleFunc("GET "+agent.StatusPath, func(rw http.ResponseWriter, _ *http.Request) { _, _ = rw.Write([]byte("{}")) })
			mux.HandleFunc("POST "+WithdrawPath, func(rw http.ResponseWriter, r *http.Request) {
				spec, err := w.service.Register.Spec(r.Context())
				_, in := spec.Node(c.node)
				listed <- err == nil && in
				rw.WriteHeader(c.code)
			})
			w.answers(t, c.node, mux)
			_, err = w.service.Remove(within(t), w.now(t), Removal{Name: c.node})
			must(t, err)
			if _, in := w.now(t).Node(c.node); in || len(listed) != 1 || !<-listed {
				t.Errorf("it is on the list: %v; or it was not asked once, while it was", in)
			}
		})
	}
}

// TestSlowNodeWithdraws: one that is too late for `kuorum status` is not dead, and is told before it is removed.
func TestSlowNodeWithdraws(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	var withdrawn atomic.Bool
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+agent.StatusPath, func(rw http.ResponseWriter, r *http.Request) {
		pause.For(r.Context(), 1600*time.Millisecond)
		_, _ = rw.Write([]byte("{}"))
	})
	mux.HandleFunc("POST "+WithdrawPath, func(http.ResponseWriter, *http.Request) { withdrawn.Store(true) })
	w.answers(t, "w1", mux)
	if _, err := w.service.Remove(within(t), w.now(t), Removal{Name: "w1"}); err != nil || !withdrawn.Load() {
		t.Errorf("it has withdrawn: %v; the removal ends with %v", withdrawn.Load(), err)
	}
}

// TestVoterFailsWhileAnotherWithdraws: the guard looks again.
func TestVoterFailsWhileAnotherWithdraws(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	var withdrawn atomic.Bool
	w.lives(t, "cp1", func(ctx context.Context) cluster.NodeStatus {
		return cluster.NodeStatus{Name: "cp1", Role: cluster.RoleServer, Etcd: new(w.service.Etcd.Status(ctx)), Stopping: withdrawn.Load()}
	})
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+agent.StatusPath, func(rw http.ResponseWriter, _ *http.Request) { _, _ = rw.Write([]byte("{}")) })
	mux.HandleFunc("POST "+WithdrawPath, func(http.ResponseWriter, *http.Request) { withdrawn.Store(true) })
	w.answers(t, "cp2", mux)
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp2"})
	wants(t, err, cluster.ExitRefused, "refused to remove cp2")
	if !withdrawn.Load() || !cmp.Equal(w.now(t), w.spec) {
		t.Error("it was refused at first, or the refusal did something")
	}
}

// TestRemoveGuardsTheQuorum asks a server whose own name is not the voter's, so
// that the voter is another's: removing it would leave nobody.
func TestRemoveGuardsTheQuorum(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	w.service.Self = "cp2"
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp1"})
	wants(t, err, cluster.ExitRefused, "refused to remove cp1: etcd would lose its quorum")
	if _, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp1", Force: true, Dry: true}); err != nil {
		t.Errorf("force does not: %v", err)
	}
	if _, urls := w.left(t); len(urls) != 1 || !cmp.Equal(w.now(t), w.spec) {
		t.Errorf("a refusal did something: %q", urls)
	}
}

// TestRemoveWhenAgentsAreSilent: etcd has a quorum, or cluster.yaml could not be read, and nobody knows by whom.
func TestRemoveWhenAgentsAreSilent(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.service.Self = "cp2"
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp1"})
	wants(t, err, cluster.ExitRefused, "refused to remove cp1: nobody knows whether etcd would keep its quorum")
	if !cmp.Equal(w.now(t), w.spec) {
		t.Error("a refusal did something")
	}
}

// TestWorkerHasNoWordInTheGuard: by its lie the only voter could be spared.
func TestWorkerHasNoWordInTheGuard(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	w.lives(t, "w1", func(context.Context) cluster.NodeStatus {
		lie := cluster.EtcdStatus{ID: "f", Leader: "f", Term: 1000, Members: []cluster.EtcdMember{{ID: "f", Name: "cp2"}}}
		return cluster.NodeStatus{Name: "w1", Role: cluster.RoleWorker, Etcd: &lie, Time: time.Now()}
	})
	w.service.Self = "cp2"
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp1", Dry: true})
	wants(t, err, cluster.ExitRefused, "etcd would lose its quorum")
}

// TestTwoRemovalsOfOneNode: were the first one's note lost, the node would take its removal for a restored backup, and stay.
func TestTwoRemovalsOfOneNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	must(t, w.service.Cancel(within(t), w.workerJoins(t, "w2", "198.18.0.112")))
	w.workerJoins(t, "w2", "198.18.0.112")
	w2, _ := w.now(t).Node("w2")
	for range 2 {
		_, err := w.service.strike(within(t), w2)
		must(t, err)
		if times, err := w.service.Register.Gone(within(t), "w2"); err != nil || times != 1 {
			t.Errorf("it has gone %d times: %v", times, err)
		}
	}
}

// TestRemoveWhileAJoinWaitsForItsLearner: one that no note tells of would keep all servers out.
func TestRemoveWhileAJoinWaitsForItsLearner(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	lease, err := w.service.Etcd.Grant(within(t), joinLife)
	must(t, err)
	a := attempt{Request: request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12"), lease: lease}
	_, err = w.service.enter(within(t), a)
	must(t, err)
	_, err = w.service.Remove(within(t), w.now(t), Removal{Name: "cp2"})
	must(t, err)
	wants(t, w.service.addLearner(within(t), a.node(), lease), cluster.ExitRefused, "taken back")
	if keys, urls := w.left(t); len(keys) != 0 || len(urls) != 1 {
		t.Errorf("left: %q %q", keys, urls)
	}
}

// TestRemoveEndsAJoin, so that the sweep finds nothing of it, and for good.
func TestRemoveEndsAJoin(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	r := w.workerJoins(t, "w2", "198.18.0.112")
	w.service.Self = "cp9"
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "w2"})
	must(t, err)
	if keys, _ := w.left(t); len(keys) != 0 || !cmp.Equal(w.now(t), w.spec) {
		t.Errorf("left: %q", keys)
	}
	_, err = w.service.Join(within(t), r)
	wants(t, err, cluster.ExitRefused, "token is refused")
}
