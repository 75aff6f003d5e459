package cli

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/step"
)

// rotating is a cluster of three servers and a worker whose agents do what they
// are ordered, on directories.
type rotating struct {
	*caRotation
	fake    *fakeServers
	reports []cluster.NodeReport
	root    string
	orders  []string
	revoked []string
	// fails is called before each order; an error of it is the agent's answer.
	fails func(order string) error
}

func newRotating(t *testing.T) *rotating {
	t.Helper()
	_, reports := wellReports(t, 3)
	r := &rotating{fake: newFakeServers(t, "cp1", "cp2", "cp3", "w1"), reports: reports, root: t.TempDir(), fails: func(string) error { return nil }}
	spec := r.fake.target.spec
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range spec.Spec.Nodes {
		files, err := set.NodeFiles(spec, n, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		if err := keyring.Write(r.dir(n.Name), files); err != nil {
			t.Fatal(err)
		}
	}
	r.fake.does = r.agent
	r.caRotation = rotationOf(t, spec, reports)
	r.look = func(context.Context) (target, []cluster.NodeReport, error) {
		r.fake.mu.Lock()
		defer r.fake.mu.Unlock()
		now := slices.Clone(r.reports)
		for i, n := range spec.Spec.Nodes {
			status := *now[i].Status
			status.Certificates, status.TokenKeys = keyring.Certificates(r.dir(n.Name)), keyring.TokenKeys(r.dir(n.Name))
			now[i].Status = &status
		}
		return r.fake.target, now, nil
	}
	return r
}

func (r *rotating) dir(name string) string { return filepath.Join(r.root, name) }

// agent is called under the lock of fake.
func (r *rotating) agent(name string, request *http.Request) (any, error) {
	switch request.URL.Path {
	case keyring.BeginPath:
		r.orders = append(r.orders, "begin "+name)
		return struct{}{}, keyring.Begin(r.dir(name), time.Now())
	case membership.TokensPath:
		soon, past := time.Now().Add(time.Hour), time.Now().Add(-time.Hour)
		return []membership.Token{
			{ID: "fresh", Expires: soon},
			{ID: "given up", Expires: soon, UsedBy: "cp4"},
			{ID: "used", Expires: soon, UsedBy: "w1", Spent: true},
			{ID: "old", Expires: past},
		}, nil
	case membership.RevokePath:
		var in membership.TokenID
		err := json.NewDecoder(request.Body).Decode(&in)
		r.revoked = append(r.revoked, in.ID)
		return struct{}{}, err
	}
	var o keyring.Order
	if err := json.NewDecoder(request.Body).Decode(&o); err != nil {
		return nil, err
	}
	order := string(o.Phase) + " " + name
	r.orders = append(r.orders, order)
	if err := r.fails(order); err != nil {
		return nil, err
	}
	if err := r.obey(name, o); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(r.reports, func(report cluster.NodeReport) bool { return report.Name == name })
	r.reports[i].Status.Started = time.Now()
	return struct{}{}, nil
}

func (r *rotating) obey(name string, o keyring.Order) error {
	node, _ := r.fake.target.spec.Node(name)
	if node.Role == cluster.RoleWorker {
		return r.obeyAsWorker(node)
	}
	if o.Phase == keyring.PhaseTrust && !keyring.Has(r.dir(name), o) {
		for _, n := range r.fake.target.spec.Servers() {
			if n.Address != o.From {
				continue
			}
			next, err := keyring.Successors(r.dir(n.Name))
			if err := errors.Join(err, keyring.Store(r.dir(name), next, o)); err != nil {
				return err
			}
		}
	}
	return keyring.Change(r.dir(name), r.fake.target.spec, node, o)
}

func (r *rotating) obeyAsWorker(node cluster.Node) error {
	set, err := keyring.Keys(r.dir("cp1"))
	if err != nil {
		return err
	}
	files, err := set.NodeFiles(r.fake.target.spec, node, time.Now())
	if err != nil {
		return err
	}
	return keyring.Write(r.dir(node.Name), files)
}

func (r *rotating) rotate(t *testing.T) error {
	t.Helper()
	steps, err := r.steps(t.Context())
	if err != nil {
		return err
	}
	return step.Run(t.Context(), steps, r.report)
}

// TestRotateWithAgents: a run asks each node once in each phase, servers first
// and the leader last of them. One that is refused in the middle is finished by
// the next run, and by nothing more than what was left.
func TestRotateWithAgents(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	var all []string
	for _, phase := range []string{"trust", "sign", "forget"} {
		for _, name := range []string{"cp2", "cp3", "cp1", "w1"} {
			all = append(all, phase+" "+name)
		}
	}
	full := &cluster.Problem{What: "its disk is full", Exit: cluster.ExitError}
	r.fails = func(order string) error {
		if order == "sign cp1" {
			return full
		}
		return nil
	}
	if err := r.rotate(t); err == nil || !strings.Contains(err.Error(), "its disk is full") {
		t.Fatalf("a refused order: %v", err)
	}
	if diff := cmp.Diff(append([]string{"begin cp1"}, all[:7]...), r.orders); diff != "" {
		t.Fatalf("orders (-want +got):\n%s", diff)
	}
	r.orders, r.fails = nil, func(order string) error {
		if order == "sign w1" && r.revoked == nil {
			t.Error("tokens are left when the last node signs: a run that goes on from there does not revoke them")
		}
		return nil
	}
	r.until = "sign"
	if err := r.rotate(t); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(all[6:8], r.orders); diff != "" {
		t.Errorf("orders of the next run (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]string{"fresh", "given up"}, r.revoked); diff != "" {
		t.Errorf("revoked tokens (-want +got):\n%s", diff)
	}
	r.orders = nil
	if err := r.rotate(t); err != nil || r.orders != nil {
		t.Errorf("all is as far as it was to be: %q, %v", r.orders, err)
	}
	r.until, r.fails = "forget", func(order string) error {
		if order == "forget w1" {
			return full
		}
		return nil
	}
	if err := r.rotate(t); err == nil {
		t.Fatal("it does not say that w1 refuses")
	}
	r.fails, r.tokens = func(string) error { return nil }, 0 // not as long as servers were told
	if err := r.rotate(t); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(append(all[8:], "forget w1", "forget cp1", "forget cp2", "forget cp3"), r.orders); diff != "" {
		t.Errorf("orders of the last runs (-want +got):\n%s", diff)
	}
	for _, n := range r.fake.target.spec.Spec.Nodes {
		for file, keys := range keyring.Trust(r.dir(n.Name)) {
			if len(keys) != 1 {
				t.Errorf("%s trusts %q in %s", n.Name, keys, file)
			}
		}
	}
}

// TestPodsGetTheirTime: until they have read the new authority they would trust no API server.
func TestPodsGetTheirTime(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	r.podWait = 300 * time.Millisecond
	at := map[string]time.Time{}
	r.fails = func(order string) error {
		if at[order] = time.Now(); order == "sign cp3" {
			return errors.New("its disk is full")
		}
		return nil
	}
	if err := r.rotate(t); err == nil || at["sign cp2"].Sub(at["trust w1"]) < r.podWait {
		t.Errorf("the orders came at %v: %v", at, err)
	}
	steps, err := r.steps(t.Context())
	if all := strings.Join(names(steps), "\n"); err != nil || strings.Contains(all, "give pods") {
		t.Errorf("a server signs already, and the steps are\n%s\n%v", all, err)
	}
}

// TestRotationGoesOnAsItBegan: a line that is pasted must reach no other cluster, and no phase that was not asked for.
func TestRotationGoesOnAsItBegan(t *testing.T) {
	t.Parallel()
	a, _, talk := testApp(t, map[string]string{"KUORUM_CLUSTER": "a", "KUORUM_STATE": t.TempDir()})
	a.cluster = "b"
	c := caRotation{app: a, until: "trust", tokens: keyring.TokenLife, podWait: podsLearn}
	_ = c.failure(errors.New("its disk is full"))
	c.tellRest()
	want := "to go on: kuorum -c b certs rotate-ca --until trust\nthe old authorities are still trusted; to go on: kuorum -c b certs rotate-ca\n"
	if got := talk(); got != want {
		t.Errorf("it says %q", got)
	}
}

// TestRotationBearsLateAnswers: every third look misses a worker.
func TestRotationBearsLateAnswers(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	r.until, r.settle = "trust", time.Minute
	look, looks := r.look, 0
	r.look = func(ctx context.Context) (target, []cluster.NodeReport, error) {
		t, reports, err := look(ctx)
		if looks++; looks%3 == 0 {
			reports[3].Status, reports[3].Error = nil, "no answer"
		}
		return t, reports, err
	}
	if err := r.rotate(t); err != nil {
		t.Error(err)
	}
}

// TestRotationWaitsForAnEarlierOrder: a run was killed as cp2 got its order. That is ready until its API server has lost its
// clients, and then it is not, for longer than a node may be for no reason.
func TestRotationWaitsForAnEarlierOrder(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	if err := keyring.Begin(r.dir("cp1"), time.Now()); err != nil {
		t.Fatal(err)
	}
	found, reports, _ := r.look(t.Context())
	for name, c := range map[string]struct {
		started, ready time.Duration // cp2's next agent is, counted from the begin of this run
		waits          time.Duration
	}{
		"before its restarts": {5 * time.Second, time.Minute, time.Minute},
		"amid them":           {-5 * time.Second, time.Minute, time.Minute},
		"they fail":           {5 * time.Second, time.Hour, nodePatience},
		"ill since long":      {-time.Hour, time.Hour, settlePatience},
	} {
		synctest.Test(t, func(t *testing.T) {
			begun, next := time.Now(), rotationOf(t, found.spec, reports)
			next.settle, next.restart = settlePatience, nodePatience
			next.look = func(context.Context) (target, []cluster.NodeReport, error) {
				s := reports[1].Status
				s.Time, s.Started, s.Rotating = time.Now(), begun.Add(c.started), time.Since(begun) < c.started
				s.Ready = s.Rotating || time.Since(begun) >= c.ready
				return found, reports, nil
			}
			_, _, err := next.well(t.Context(), "cp3")
			if waited := time.Since(begun).Truncate(time.Second); waited != c.waits || (err == nil) != (c.waits == c.ready) {
				t.Errorf("%s: after %v, and not %v: %v", name, waited, c.waits, err)
			}
		})
	}
}

// TestRotationThatFailsAtItsEnd must not be run again: it would begin anew, and end the kubeconfigs that people have just fetched.
func TestRotationThatFailsAtItsEnd(t *testing.T) {
	t.Parallel()
	for last, ended := range map[string]bool{"forget cp1": false, "forget w1": true} {
		r := newRotating(t)
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		look := r.look
		r.look = func(context.Context) (target, []cluster.NodeReport, error) {
			if slices.Contains(r.orders, last) {
				interrupt()
				return target{}, nil, ctx.Err()
			}
			return look(ctx)
		}
		steps, err := r.steps(ctx)
		if err != nil {
			t.Fatal(err)
		}
		err = r.failure(step.Run(ctx, steps, r.report))
		if problem, ok := errors.AsType[*cluster.Problem](err); err == nil || (ok && problem.GoesOn) != ended {
			t.Errorf("interrupted after %s: %v", last, err)
		}
	}
}

// TestResumedRotationSaysSo: it does not lock out who has the disk of a server that was lost on the way.
func TestResumedRotationSaysSo(t *testing.T) {
	t.Parallel()
	for _, begun := range []bool{false, true} {
		r := newRotating(t)
		a, _, talk := testApp(t, nil)
		r.app = a
		if begun {
			if err := keyring.Begin(r.dir("cp1"), time.Now()); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := r.steps(t.Context()); err != nil {
			t.Fatal(err)
		}
		if r.tellRest(); strings.Contains(talk(), "has their keys") != begun {
			t.Errorf("begun before: %v, and it says %q", begun, talk())
		}
	}
}

// TestWorkerFeignsARotation: by its word a run has nothing to do but to finish one. That must not pass for new authorities.
func TestWorkerFeignsARotation(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	a, _, talk := testApp(t, nil)
	look := r.look
	r.app, r.look = a, func(ctx context.Context) (target, []cluster.NodeReport, error) {
		found, reports, err := look(ctx)
		if s := reports[3].Status; r.orders == nil {
			s.Certificates = append(s.Certificates, cluster.CertificateStatus{File: "pki/ca.crt", Key: "feigned"})
		}
		return found, reports, err
	}
	if err := r.rotate(t); err != nil || !slices.Equal(r.orders, []string{"forget w1"}) {
		t.Fatalf("orders are %q, %v", r.orders, err)
	}
	if r.tellRest(); !strings.Contains(talk(), "no authority was replaced") || !strings.Contains(talk(), "kuorum node remove w1") {
		t.Errorf("it says %q", talk())
	}
}

// TestRotationWaits: the next node is not touched before all is well, and who
// does not do what it said it would is named.
func TestRotationWaits(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	r.fails = func(order string) error { // it restarts, and its etcd does not come back
		if order == "trust cp3" {
			r.reports[2].Status.Ready, r.reports[2].Status.Etcd.Error = false, "down"
			time.AfterFunc(3*time.Second, func() { cancel(context.DeadlineExceeded) })
		}
		return nil
	}
	steps, err := r.steps(ctx)
	if err != nil {
		t.Fatal(err)
	}
	err = step.Run(ctx, steps, r.report)
	problem, ok := errors.AsType[*cluster.Problem](err)
	if !ok || problem.ExitCode() != cluster.ExitTimeout || !strings.Contains(problem.What, "cp3") || !strings.Contains(problem.Error(), "the etcd of cp3 takes no part") {
		t.Errorf("%v", err)
	}
	if diff := cmp.Diff([]string{"begin cp1", "trust cp2", "trust cp3"}, r.orders); diff != "" {
		t.Errorf("orders (-want +got):\n%s", diff)
	}
	if err := r.rotate(t); exitOf(err) != cluster.ExitRefused {
		t.Errorf("a cluster that is not well: %v", err)
	}
}

// TestRotationWithoutProgress: an agent that says yes and does nothing.
func TestRotationWithoutProgress(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	does := r.fake.does
	r.fake.does = func(name string, request *http.Request) (any, error) {
		if name == "w1" {
			r.orders = append(r.orders, "yes w1")
			r.reports[3].Status.Started = time.Now()
			return struct{}{}, nil
		}
		return does(name, request)
	}
	err := r.rotate(t)
	if err == nil || !strings.Contains(err.Error(), "w1 does not get into phase trust") {
		t.Errorf("%v", err)
	}
	if want := []string{"begin cp1", "trust cp2", "trust cp3", "trust cp1", "yes w1", "yes w1"}; !slices.Equal(r.orders, want) {
		t.Errorf("orders are %q, want %q", r.orders, want)
	}
}
