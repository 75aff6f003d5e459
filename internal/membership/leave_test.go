package membership

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/datadir"
)

// struck is a world whose server cp2 was struck off the list, and whoever did
// so died then. Its member is a learner that never starts.
func struck(t *testing.T) (*world, leave) {
	t.Helper()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	_, err := w.service.Etcd.AddLearner(within(t), "https://198.18.0.12:2380")
	must(t, err)
	node, _ := w.spec.Node("cp2")
	l, err := w.service.strike(within(t), node)
	must(t, err)
	if len(l.Members) != 1 {
		t.Fatalf("it has the members %q", l.Members)
	}
	return w, l
}

// TestInterruptedRemoval is finished by who asks again, and by the sweep when
// nobody does, but not before its time.
func TestInterruptedRemoval(t *testing.T) {
	t.Parallel()
	for name, finish := range map[string]func(*world) error{
		"asked again": func(w *world) error {
			_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp2"})
			return err
		},
		"swept": func(w *world) error { return w.service.sweepLeaves(within(t), time.Now().Add(time.Hour)) },
	} {
		w, _ := struck(t)
		must(t, w.service.Register.Mark(within(t), "cp2", datadir.Mark{Member: "a2"})) // it lives still
		must(t, w.service.sweepLeaves(within(t), time.Now()))
		if keys, urls := w.left(t); len(urls) != 2 || !slices.Contains(keys, leavePrefix+"cp2") {
			t.Fatalf("%s: swept at once: %q %q", name, keys, urls)
		}
		if got, err := w.service.Remove(within(t), w.now(t), RemovalOf(url.Values{"name": {"cp2"}})); err != nil || got != (Removed{}) {
			t.Errorf("%s: asked what it would do: %+v, %v", name, got, err)
		}
		if keys, urls := w.left(t); len(urls) != 2 || !slices.Contains(keys, leavePrefix+"cp2") {
			t.Fatalf("%s: a question finished it: %q %q", name, keys, urls)
		}
		must(t, finish(w))
		if keys, urls := w.left(t); len(urls) != 1 || len(keys) != 0 || !slices.Equal(w.deleted, []string{"cp2"}) {
			t.Errorf("%s: left %q %q, deleted %q", name, keys, urls, w.deleted)
		}
	}
}

// TestObjectIsRemovedLater: while no API server answers the removal is not over.
func TestObjectIsRemovedLater(t *testing.T) {
	t.Parallel()
	w, _ := struck(t)
	remove := w.service.DeleteNode
	w.service.DeleteNode = func(context.Context, string) error { return errors.New("the API is away") }
	if _, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp2"}); err == nil {
		t.Error("it is said to be gone")
	}
	w.service.DeleteNode = remove
	must(t, w.service.sweepLeaves(within(t), time.Now().Add(time.Hour)))
	if keys, _ := w.left(t); len(keys) != 0 || !slices.Equal(w.deleted, []string{"cp2"}) {
		t.Errorf("left %q, deleted %q", keys, w.deleted)
	}
}

// TestNodeLeavesLate: its kubelet may have registered it again. The object of one that has joined by its name is not touched.
func TestNodeLeavesLate(t *testing.T) {
	t.Parallel()
	w, l := struck(t)
	must(t, w.service.finishLeave(within(t), l))
	must(t, w.service.Left(within(t), LeftReport{Name: "cp2"}))
	remove := w.service.DeleteNode
	w.service.DeleteNode = func(context.Context, string) error { return errors.New("the API is away") }
	must(t, w.service.Left(within(t), LeftReport{Name: "cp2"}))
	w.service.DeleteNode = remove
	must(t, w.service.sweepLeaves(within(t), time.Now().Add(time.Hour)))
	w.workerJoins(t, "cp2", "198.18.0.112")
	if err := w.service.Left(within(t), LeftReport{Name: "cp2"}); err == nil || !slices.Equal(w.deleted, []string{"cp2", "cp2", "cp2"}) {
		t.Errorf("deleted %q: %v", w.deleted, err)
	}
}

// TestObjectOfJoinIsRemovedLater: the kubelet of a node whose join failed may have registered.
func TestObjectOfJoinIsRemovedLater(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.workerJoins(t, "w2", "198.18.0.112")
	remove := w.service.DeleteNode
	w.service.DeleteNode = func(context.Context, string) error { return errors.New("the API is away") }
	if err := w.service.takeBackIf(within(t), "w2", func(join) bool { return true }); err == nil {
		t.Error("it is said to be gone")
	}
	w.service.DeleteNode = remove
	must(t, w.service.sweepLeaves(within(t), time.Now().Add(time.Hour)))
	if keys, _ := w.left(t); len(keys) != 0 || !slices.Equal(w.deleted, []string{"w2"}) {
		t.Errorf("left %q, deleted %q", keys, w.deleted)
	}
}

// TestRemovalSparesTheNextJoin: a removal that was begun and not finished must
// not take the member of a machine that has joined under that name since.
func TestRemovalSparesTheNextJoin(t *testing.T) {
	t.Parallel()
	w, old := struck(t)
	_, err := w.service.Join(within(t), request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12"))
	must(t, err)
	node, _ := w.now(t).Node("cp2")
	joined, err := w.service.membersOf(within(t), node)
	must(t, err)
	if len(joined) != 1 || joined[0] == old.Members[0] {
		t.Fatalf("after the join it has %q, before it %q", joined, old.Members)
	}
	before := len(w.deleted)
	must(t, w.service.finishLeave(within(t), old)) // a sweep that had read the note in time
	must(t, w.service.sweepLeaves(within(t), time.Now().Add(time.Hour)))
	if now, err := w.service.membersOf(within(t), node); err != nil || !slices.Equal(now, joined) || len(w.deleted) != before {
		t.Errorf("it has %q now, %v; deleted %q", now, err, w.deleted)
	}
	if _, ok := w.now(t).Node("cp2"); !ok {
		t.Error("it is no node any more")
	}
}

// TestMarks are read without a quorum, each node's newest.
func TestMarks(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	register := w.service.Register
	if got, err := register.Marks(within(t)); err != nil || len(got) != 0 {
		t.Errorf("before the first: %+v, %v", got, err)
	}
	one := datadir.Mark{Cluster: "c1", Member: "a1", Index: 7, At: time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)}
	two := one
	two.Member = "a2"
	must(t, register.Mark(within(t), "cp1", one))
	must(t, register.Mark(within(t), "cp2", two))
	one.Index = 9
	must(t, register.Mark(within(t), "cp1", one))
	got, err := register.Marks(within(t))
	must(t, err)
	if diff := cmp.Diff([]datadir.Mark{one, two}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestSlowRemovalSparesWhoCameSince: while its node withdraws another order removes that, and a machine joins.
func TestSlowRemovalSparesWhoCameSince(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, refusal string
		comer         cluster.Node
	}{
		{"by its name", "another machine", cluster.Node{Name: "cp2", Role: cluster.RoleServer, Address: "198.18.0.13"}},
		{"at its address", "", cluster.Node{Name: "cp3", Role: cluster.RoleServer, Address: "198.18.0.12"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w, l := struck(t)
			must(t, w.service.finishLeave(within(t), l))
			_, err := w.service.Join(within(t), request(w.token(t, c.comer.Role), c.comer.Name, c.comer.Role, c.comer.Address))
			must(t, err)
			err = w.service.takeOut(within(t), w.spec, l.Node, Removal{Name: l.Node.Name})
			if c.refusal == "" {
				must(t, err)
			} else {
				wants(t, err, cluster.ExitRefused, c.refusal)
			}
			_, listed := w.now(t).Node(c.comer.Name)
			if _, urls := w.left(t); !listed || !slices.Contains(urls, peerURL(c.comer)) {
				t.Errorf("it is in cluster.yaml: %v; the members are at %q", listed, urls)
			}
		})
	}
}

// TestFullDatabaseEndsNoPods: a removal takes a write, and would fail when the node has ended its pods.
func TestFullDatabaseEndsNoPods(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == WithdrawPath {
			t.Error("the node is told to withdraw")
		}
		_, _ = io.WriteString(rw, "{}")
	})
	w.answers(t, "w1", mux)
	w.fillEtcd(t)
	for _, r := range []Removal{{Name: "w1", Dry: true}, {Name: "w1"}, {Name: "w1", Force: true}} {
		_, err := w.service.Remove(within(t), w.now(t), r)
		wants(t, err, cluster.ExitRefused, "database is full")
	}
}
