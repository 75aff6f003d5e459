package membership

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/etcd"
)

// TestDeathBetweenSteps: the server that lets a machine in dies after each of
// its steps, and so does the one that takes the join back. The sweep leaves
// nothing of it.
func TestDeathBetweenSteps(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	s := w.service
	r := request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12")
	for _, steps := range []int{1, 2, 3} {
		lease, err := s.Etcd.Grant(within(t), joinLife)
		must(t, err)
		spec, err := s.enter(within(t), attempt{Request: r, lease: lease})
		must(t, err)
		cp2, _ := spec.Node("cp2")
		if steps > 1 {
			must(t, s.addLearner(within(t), cp2, lease))
		}
		if steps > 2 {
			joins, _, err := s.Register.joins(within(t))
			must(t, err)
			_, err = s.removeLearner(within(t), joins["cp2"])
			must(t, err)
		}
		must(t, s.sweep(within(t)))
		if keys, _ := w.left(t); len(keys) != 2 {
			t.Fatalf("after step %d it was taken back while it lived: %q", steps, keys)
		}
		w.falls(t, "cp2")
		must(t, s.sweep(within(t)))
		if keys, urls := w.left(t); len(keys) != 0 || len(urls) != 1 || !cmp.Equal(w.now(t), w.spec) {
			t.Errorf("after step %d: left %q %q", steps, keys, urls)
		}
	}
}

// TestVoterStays: a join that came to its end, of which nobody wrote that down,
// is forgotten and not undone.
func TestVoterStays(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	write := func() (token string) {
		t.Helper()
		lease, err := w.service.Etcd.Grant(within(t), joinLife)
		must(t, err)
		cp1 := w.spec.Spec.Nodes[0]
		secret, _, err := w.service.Register.CreateToken(within(t), cp1.Role, time.Hour, time.Now())
		must(t, err)
		record, err := encode(join{Name: "cp1", Role: cp1.Role, Address: cp1.Address, PeerURL: peerURL(cp1), Lease: lease, Token: secret.ID})
		must(t, err)
		_, err = w.service.Etcd.Commit(within(t), "test", etcd.Change{Key: joinPrefix + "cp1", Value: record})
		must(t, err)
		return secret.String()
	}
	for what, end := range map[string]func() error{
		"sweep": func() error { return w.service.sweep(within(t)) },
		"report": func() error {
			status := w.service.Etcd.Status(within(t))
			p, err := w.service.Progress(within(t), Report{Name: "cp1", Etcd: &status})
			if err == nil && !p.Done {
				err = fmt.Errorf("it waits: %s", p.Waits)
			}
			return err
		},
	} {
		token := write()
		if err := end(); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		if _, _, err := w.service.Register.token(within(t), Request{Token: token, Name: "cp1", Role: cluster.RoleServer}, time.Now()); err == nil {
			t.Errorf("%s: its token still brings the authorities' keys", what)
		}
		if keys, urls := w.left(t); len(keys) != 0 || len(urls) != 1 || !cmp.Equal(w.now(t), w.spec) {
			t.Errorf("%s: left %q %q", what, keys, urls)
		}
	}
}

// TestDeadServerIsReplaced by a machine at another address, which then does not
// arrive: it must not hear that it has joined because its name is known.
func TestDeadServerIsReplaced(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	dead, _ := w.spec.Node("cp2")
	dead.Zone, dead.Taints = "east", []string{cluster.ControlPlaneTaint}
	var err error
	w.spec, err = w.service.Register.edit(within(t), "place cp2", func(spec *cluster.Spec) (*cluster.Spec, []etcd.Change, error) {
		placed, err := spec.With(dead)
		return placed, nil, err
	})
	must(t, err)
	_, err = w.service.Etcd.AddLearner(within(t), "https://198.18.0.12:2380") // the dead one's
	must(t, err)
	r := request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.60")
	_, err = w.service.Join(within(t), r) // it may be starting just now
	wants(t, err, cluster.ExitRefused, "this is another machine")
	r.Replace = true
	got, err := w.service.Join(within(t), r)
	must(t, err)
	if n, _ := got.Spec.Node("cp2"); n.Address != "198.18.0.60" || n.Zone != "east" || len(n.Taints) != 1 || !strings.Contains(got.Initial.Members, "cp2=https://198.18.0.60:2380") || strings.Contains(got.Initial.Members, "198.18.0.12") {
		t.Errorf("got %+v, %s", n, got.Initial.Members)
	}
	w.falls(t, "cp2")
	must(t, w.service.sweep(within(t)))
	keys, urls := w.left(t)
	if diff := cmp.Diff(w.spec, w.now(t)); diff != "" || len(keys) != 0 || len(urls) != 1 {
		t.Errorf("left %q %q\n%s", keys, urls, diff)
	}
	_, err = w.service.Progress(within(t), Report{Name: "cp2", Ready: true})
	wants(t, err, cluster.ExitRefused, "the join of cp2 was taken back")
}

// TestOneTokenOneNode: of several machines with one token, all at once, one
// gets in.
func TestOneTokenOneNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	s, token := w.service, w.token(t, cluster.RoleWorker)
	ctx, lease := within(t), int64(0)
	lease, err := s.Etcd.Grant(ctx, joinLife)
	must(t, err)
	const machines = 5
	got := make([]error, machines)
	enterAll(ctx, s, lease, func(i int) (Request, *error) {
		return request(token, fmt.Sprintf("x%d", i), cluster.RoleWorker, fmt.Sprintf("198.18.0.%d", 120+i)), &got[i]
	}, machines)
	in := 0
	for _, err := range got {
		if err == nil {
			in++
			continue
		}
		wants(t, err, cluster.ExitRefused, "it was used by x")
	}
	joins, _, err := s.Register.joins(ctx)
	if err != nil || in != 1 || len(joins) != 1 || len(w.now(t).Workers()) != 2 {
		t.Errorf("%d were told that they are in, %d are: %v", in, len(joins), err)
	}
}

// TestOneNameOneNode: of several machines of one name, each with a token of its
// own, one gets in, and the others hear why not.
func TestOneNameOneNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	s, ctx := w.service, within(t)
	lease, err := s.Etcd.Grant(ctx, joinLife)
	must(t, err)
	const machines = 3
	var tokens []string
	for range machines {
		tokens = append(tokens, w.token(t, cluster.RoleWorker))
	}
	got := make([]error, machines)
	enterAll(ctx, s, lease, func(i int) (Request, *error) {
		return request(tokens[i], "x", cluster.RoleWorker, fmt.Sprintf("198.18.0.%d", 120+i)), &got[i]
	}, machines)
	in := 0
	for _, err := range got {
		if err == nil {
			in++
			continue
		}
		wants(t, err, cluster.ExitRefused, "x is joining already")
	}
	if in != 1 {
		t.Errorf("%d are in: %v", in, errors.Join(got...))
	}
}

func enterAll(ctx context.Context, s *Service, lease int64, machine func(int) (Request, *error), count int) {
	var all sync.WaitGroup
	for i := range count {
		all.Go(func() {
			r, got := machine(i)
			_, *got = s.enter(ctx, attempt{Request: r, lease: lease})
		})
	}
	all.Wait()
}

// TestRemovedNodeIsNotRebuilt at a server whose disk lists it yet: when that join was taken back the node would be listed again.
func TestRemovedNodeIsNotRebuilt(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 2)
	w.livesAsLeader(t)
	must(t, Disk{Spec: w.spec, Name: "cp1"}.Write(w.service.Dir))
	_, err := w.service.Remove(within(t), w.now(t), Removal{Name: "cp2"})
	must(t, err)
	_, err = w.service.Rejoin(within(t), RejoinRequest{Name: "cp2"})
	w.falls(t, "cp2")
	must(t, w.service.sweep(within(t)))
	if _, listed := w.now(t).Node("cp2"); listed {
		t.Error("cp2 is back in cluster.yaml")
	}
	wants(t, err, cluster.ExitUsage, `has no node "cp2"`)
}

// TestReplacementHearsThatItWasTakenBack: its name is listed all the same, for the node that it was to replace.
func TestReplacementHearsThatItWasTakenBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	r := w.workerJoins(t, "w1", "198.18.0.150")
	w.falls(t, "w1")
	must(t, w.service.sweep(within(t)))
	_, err := w.service.Progress(within(t), Report{Name: r.Name, Address: r.Address, Ready: true})
	wants(t, err, cluster.ExitRefused, "taken back")
}

// TestLastBalancerStaysWhileAnotherJoins: that one may never come, and could not be taken back then.
func TestLastBalancerStaysWhileAnotherJoins(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	must(t, w.service.Register.Change(within(t), "test", func(*cluster.Spec) (*cluster.Spec, error) {
		return cluster.Parse("test", []byte("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: demo}\nspec: {servers: 1, endpoint: {type: haproxy}}\n"))
	}))
	remove := func(name string) error {
		_, err := w.service.Remove(within(t), w.now(t), Removal{Name: name})
		return err
	}
	instead, _ := w.asks(t, cluster.RoleBalancer, "lb2", "198.18.0.151")
	instead.Replace = true
	_, err := w.service.Join(within(t), instead)
	must(t, err)
	wants(t, remove("lb1"), cluster.ExitRefused, "the last balancer")
	must(t, w.service.Cancel(within(t), instead))
	must(t, remove("lb2"))
	r, _ := w.asks(t, cluster.RoleBalancer, "lb3", "198.18.0.150")
	_, err = w.service.Join(within(t), r)
	must(t, err)
	wants(t, remove("lb1"), cluster.ExitRefused, "the last balancer")
	_, err = w.service.strike(within(t), cluster.Node{Name: "lb1", Role: cluster.RoleBalancer}) // an order that was checked while lb2 was there
	wants(t, err, cluster.ExitRefused, "the last balancer")
	_, err = w.service.Progress(within(t), Report{Name: r.Name, Ready: true})
	must(t, err)
	must(t, remove("lb1"))
}

// TestVoterWithoutANodeIsInTheWay: a restore has brought back a cluster.yaml from before its join. The only voter plays it.
func TestVoterWithoutANodeIsInTheWay(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	r := request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12")
	id := w.service.Etcd.Status(within(t)).ID
	must(t, w.service.Etcd.UpdatePeer(within(t), id, peerURL(r.node())))
	_, err := w.service.Join(within(t), r)
	if _, listed := w.now(t).Node(r.Name); listed {
		t.Error("it is in cluster.yaml")
	}
	must(t, w.service.Register.Invited(within(t), r))
	wants(t, err, cluster.ExitRefused, "voter "+id)
}

// TestTokenIsForOneAddress: who gives up and asks again would collect certificates for every address that is free.
func TestTokenIsForOneAddress(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	first, _ := w.asks(t, cluster.RoleWorker, "w7", "198.18.0.150")
	for range 2 {
		_, err := w.service.Join(within(t), first)
		must(t, err)
		must(t, w.service.Cancel(within(t), first))
	}
	second, _ := w.asks(t, cluster.RoleWorker, "w7", "198.18.0.151")
	second.Token = first.Token
	_, err := w.service.Join(within(t), second)
	wants(t, err, cluster.ExitRefused, "it was used at 198.18.0.150")
}

// TestDiscardedMachineStaysGone: the removal of the node that it was to replace must not make it one to wait for.
func TestDiscardedMachineStaysGone(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	w.workerJoins(t, "w1", "198.18.0.150")
	discarded, _ := w.now(t).Node("w1")
	w.falls(t, "w1")
	must(t, w.service.sweep(within(t)))
	restored, _ := w.now(t).Node("w1")
	_, err := w.service.strike(within(t), restored)
	must(t, err)
	if gone, err := w.service.Register.Gone(within(t), "w1"); err != nil || gone < discarded.Moved.Times {
		t.Errorf("gone up to %d, %v: that machine is number %d", gone, err, discarded.Moved.Times)
	}
}

// TestJoinWithoutItsLearner ends at once: an etcd that was taken off the list will never answer.
func TestJoinWithoutItsLearner(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	r := request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12")
	_, err := w.service.Join(within(t), r)
	must(t, err)
	learner, err := w.service.memberAt(within(t), peerURL(r.node()))
	must(t, errors.Join(err, w.service.removeSettled(within(t), learner.ID)))
	_, err = w.service.Progress(within(t), Report{Name: "cp2"})
	wants(t, err, cluster.ExitRefused, "taken back")
}

// TestLearnerHearsOfChanges: a member moves after the admission, and before the new one has started.
func TestLearnerHearsOfChanges(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.livesAsLeader(t)
	admission, err := w.service.Join(within(t), request(w.token(t, cluster.RoleServer), "cp2", cluster.RoleServer, "198.18.0.12"))
	must(t, err)
	if p, err := w.service.Progress(within(t), Report{Name: "cp2"}); err != nil || p.Initial != admission.Initial {
		t.Errorf("nothing has changed, and it is told %+v after %+v (%v)", p.Initial, admission.Initial, err)
	}
	must(t, w.service.Etcd.UpdatePeer(within(t), w.service.Etcd.Status(within(t)).ID, "https://198.18.0.21:2380"))
	const want = "cp2=https://198.18.0.12:2380,cp1=https://198.18.0.21:2380"
	if p, err := w.service.Progress(within(t), Report{Name: "cp2"}); err != nil || p.Initial.Members != want {
		t.Errorf("it is told %+v (%v)", p.Initial, err)
	}
}
