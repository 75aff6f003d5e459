package node

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"syscall"
	"testing"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
	"kuorum/internal/supervise"
)

// inherits gives the agent components of those names that an earlier one has started, and returns whether each lives.
func (a *Agent) inherits(t *testing.T, names ...string) (lives func(name string) bool) {
	t.Helper()
	var list []supervise.Process
	for _, name := range names {
		a.components = append(a.components, component.Component{Name: name})
		list = append(list, supervise.Process{Name: name, Path: "/bin/sleep", Args: []string{"100"}})
	}
	dir := t.TempDir()
	supervisor := func() *supervise.Supervisor {
		s, err := supervise.New(dir, slog.New(slog.DiscardHandler), list)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	earlier, pids := supervisor(), map[string]int{}
	life, end := context.WithCancel(t.Context())
	var runs sync.WaitGroup
	runs.Go(func() { _ = earlier.Run(life) })
	t.Cleanup(func() { _ = supervisor().Stop(context.WithoutCancel(t.Context())) })
	defer runs.Wait()
	defer end()
	for _, name := range names {
		if err := earlier.Wait(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		pids[name], _ = earlier.Runs(name)
	}
	a.supervisor = supervisor()
	return func(name string) bool {
		_, _, err := supervise.Find(dir, name)
		return err == nil && syscall.Kill(pids[name], 0) == nil
	}
}

// TestAstrayNodeEndsKubeletFirst, though nobody supervises that: it would start the pods again while they end.
func TestAstrayNodeEndsKubeletFirst(t *testing.T) {
	t.Parallel()
	a := newRoutes(t).agent
	lives := a.inherits(t, "kubelet", "coredns")
	a.place.astray = true
	if a.shutDownPods(t.Context()); lives("kubelet") || !lives("coredns") {
		t.Errorf("kubelet lives: %v, the DNS of the pods: %v", lives("kubelet"), lives("coredns"))
	}
}

// TestComponentsStopAfterASlowDeparture: else the order to leave is lost, and the next agent starts the node again.
func TestComponentsStopAfterASlowDeparture(t *testing.T) {
	t.Parallel()
	a := etcdNode(t).agent
	lives := a.inherits(t, "etcd")
	spent, cancel := context.WithCancel(t.Context())
	cancel()
	if err := a.stopComponents(spent); err != nil || lives("etcd") {
		t.Errorf("etcd lives: %v, %v", lives("etcd"), err)
	}
}

// TestLastServerStays: it has withdrawn, and the other one was removed in its place. Its kubelet waits for this answer.
func TestLastServerStays(t *testing.T) {
	t.Parallel()
	r := newRoutes(t)
	alone, err := r.spec.Without("cp2")
	if err != nil {
		t.Fatal(err)
	}
	r.agent.spec.Store(alone)
	if err := r.agent.stays(t.Context()); err != nil {
		t.Error(err)
	}
}

// succession is the certificate of the worker w2, cluster.yaml without it, and with a server of its name.
func (r *routes) succession(t *testing.T) (former pki.Pair, without, with *cluster.Spec) {
	t.Helper()
	w2, _ := r.spec.Node("w2")
	without, err := r.spec.Without("w2")
	if err == nil {
		with, err = without.With(cluster.Node{Name: "w2", Role: cluster.RoleServer})
	}
	if err != nil {
		t.Fatal(err)
	}
	return r.pair(t, w2), without, with
}

// register writes cluster.yaml to etcd. Any goroutine may call it.
func (r *routes) register(t *testing.T, spec *cluster.Spec) {
	t.Helper()
	if err := r.agent.server.members.Register.Change(t.Context(), "test", func(*cluster.Spec) (*cluster.Spec, error) { return spec, nil }); err != nil {
		t.Error(err)
	}
}

// TestFormerWorkerMeetsItsSuccessor asks for its own removal again and again, while a server takes its name.
func TestFormerWorkerMeetsItsSuccessor(t *testing.T) {
	t.Parallel()
	r := newRoutes(t)
	former, without, with := r.succession(t)
	r.register(t, without)
	asking, enough := context.WithCancel(t.Context())
	var changes sync.WaitGroup
	defer changes.Wait()
	defer enough()
	changes.Go(func() {
		for asking.Err() == nil {
			r.register(t, with)
			r.register(t, without)
		}
	})
	for range 100 {
		if code, said := r.call(t, &former, http.MethodPost, membership.RemovePath, membership.Removal{Name: "w2", Force: true, Dry: true}); code == http.StatusOK {
			t.Fatalf("it may remove the server: %s", said)
		}
	}
}
