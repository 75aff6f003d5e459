package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/etcd"
	"kuorum/internal/membership"
	"kuorum/internal/pause"
	"kuorum/internal/relocation"
)

const (
	askEvery    = 5 * time.Second // also how often a server looks whether its member lives
	askPatience = 5 * time.Second
	// watchAgain is far less than an API server takes to start: a server on an old disk must know of the others by then (ADR 0025).
	watchAgain = 250 * time.Millisecond
)

// followSpec keeps the node's cluster.yaml, and what depends on it, as the
// cluster has it. A server with an etcd member watches that; one without reads
// etcd now and then, as a quorum has it; whoever else there is, and a server
// whose member is down or still joins, asks the servers' agents.
func (a *Agent) followSpec(ctx context.Context) {
	tick := time.NewTicker(askEvery)
	defer tick.Stop()
	for {
		if a.member == nil || a.server == nil || !a.etcdFollows(ctx) {
			a.askSpec(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// etcdFollows tells whether the etcd that a server asks, its own member or any of
// all, has a leader: its own hears of changes then.
func (a *Agent) etcdFollows(ctx context.Context) bool {
	if a.server == nil || !a.joined() {
		return false
	}
	limited, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	s := etcd.Newest(a.server.members.Statuses(limited))
	return s.Error == "" && s.Leader != ""
}

// watchSpec follows the node's own member. A watch does not end with its
// member, it waits for the next one: only followSpec sees that one was removed.
func (a *Agent) watchSpec(ctx context.Context) {
	heard := make(chan *cluster.Spec, 1)
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { a.keepUp(ctx, heard) })
	for {
		if a.joined() && a.etcdRuns(ctx) {
			err := a.server.members.Register.Follow(ctx, func(spec *cluster.Spec) {
				select {
				case <-heard: // it is out of date
				default:
				}
				heard <- spec
			})
			if ctx.Err() == nil {
				a.options.Log.Debug("cannot follow cluster.yaml in etcd", "error", err)
			}
		}
		if !pause.For(ctx, watchAgain) {
			return
		}
	}
}

// keepUp follows each cluster.yaml that watchSpec hears of. It does so once: what fails, as on a full
// disk, is tried again until it is done or there is a newer one.
func (a *Agent) keepUp(ctx context.Context, heard <-chan *cluster.Spec) {
	for {
		var spec *cluster.Spec
		select {
		case <-ctx.Done():
			return
		case spec = <-heard:
		}
		a.retry(ctx, "follow cluster.yaml", func(ctx context.Context) error {
			select {
			case spec = <-heard:
			default:
			}
			return a.see(ctx, spec)
		})
	}
}

// etcdRuns waits until etcd is the one that is to run: a watch on one that is
// about to be replaced would delay its end. It is false when that takes long.
func (a *Agent) etcdRuns(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, askEvery)
	defer cancel()
	return a.supervisor.Wait(limited, "etcd") == nil
}

// sweep takes joins back that nobody works on. It watches etcd, so it waits for
// the one that is to run, as etcdRuns does, however long that takes.
func (a *Agent) sweep(ctx context.Context) {
	if a.member != nil && a.supervisor.Wait(ctx, "etcd") != nil {
		return // ctx has ended
	}
	a.server.members.Sweep(ctx)
}

// see takes what the node's own member says. That it is no node any more it
// believes others only: a member may be behind.
func (a *Agent) see(ctx context.Context, spec *cluster.Spec) error {
	if a.isIn(spec) {
		return a.adopt(ctx, spec)
	}
	spec, err := a.quorumSpec(ctx)
	if err != nil {
		return err
	}
	return a.heed(ctx, spec)
}

// heed follows what a quorum agrees on, also when that is that the node is none any more.
func (a *Agent) heed(ctx context.Context, spec *cluster.Spec) error {
	if !a.isOurs(spec) {
		return nil
	}
	if a.isIn(spec) {
		return a.adopt(ctx, spec)
	}
	own, _ := a.spec.Load().Node(a.machine.Node.Name)
	if n, listed := spec.Node(own.Name); !listed || !relocation.Replaced(own, n) {
		if removed, err := a.wasRemoved(ctx, own); err != nil || !removed {
			return err
		}
	}
	a.leave()
	return nil
}

// isIn tells whether the cluster still has this very node, which may have moved
// since the node heard of it last. Another machine of its name has replaced it.
func (a *Agent) isIn(spec *cluster.Spec) bool {
	n, ok := spec.Node(a.machine.Node.Name)
	own, _ := a.spec.Load().Node(a.machine.Node.Name)
	return ok && relocation.Same(own, n) && !relocation.Replaced(own, n)
}

// isOurs tells whether a cluster.yaml is of this node's cluster. Another's never
// counts, and what it says of this node least of all.
func (a *Agent) isOurs(spec *cluster.Spec) bool {
	own := a.machine.Spec.Metadata.Name
	if spec.Metadata.Name == own {
		return true
	}
	a.options.Log.Error("this is the cluster.yaml of another cluster, and is not followed", "cluster", spec.Metadata.Name, "own", own)
	return false
}

// askSpec asks another server what a quorum agrees on; a server without a member
// asks etcd itself first.
func (a *Agent) askSpec(ctx context.Context) {
	spec, err := a.quorumSpec(ctx)
	if err != nil {
		return // it is asked again
	}
	if err := a.heed(ctx, spec); err != nil {
		a.options.Log.Error("cannot follow a change of cluster.yaml", "error", err)
	}
}

func (a *Agent) quorumSpec(ctx context.Context) (*cluster.Spec, error) {
	if a.server != nil && a.server.apart {
		limited, cancel := context.WithTimeout(ctx, askPatience)
		defer cancel()
		spec, err := a.server.members.Register.Spec(limited)
		a.server.external.note(err)
		if err == nil || errors.Is(err, membership.ErrForeign) {
			return spec, err
		} // its list of members may be old
	}
	var spec cluster.Spec
	others := agent.Servers{Client: a.agents, Nodes: a.spec.Load().Servers(), But: a.machine.Node.Name, Patience: askPatience}
	err := others.Call(ctx, membership.SpecPath, nil, &spec)
	return &spec, err
}

// readAgain makes a new agent of this node, from the files as they are now.
func (a *Agent) readAgain() {
	select {
	case a.reread <- struct{}{}:
	default: // it will
	}
}

// leave makes the node stop and put its state away.
func (a *Agent) leave() { a.removedOnce.Do(func() { close(a.removed) }) }

// adopt writes a changed cluster.yaml, and the files of components that read
// theirs again while they run. What needs a restart gets it at once if the move
// of this very node touches it, see take, else in the node's turn, see
// takeTurns; Status tells it until then.
func (a *Agent) adopt(ctx context.Context, heard *cluster.Spec) error {
	a.adopting.Lock()
	defer a.adopting.Unlock()
	if !a.isOurs(heard) {
		return nil
	}
	mine := a.spec.Load()
	spec := relocation.Merge(mine, heard, a.sees(ctx, mine))
	if same(mine, spec) && !a.refused {
		return nil
	}
	if err := spec.Validate(); err != nil {
		return err
	}
	again, err := a.take(spec)
	if again {
		a.readAgain()
	}
	return err
}

// writeChanged writes the files of components that read them again, by themselves or as
// they are told to, and returns the names of those that do not.
func (a *Agent) writeChanged(machine component.Machine) (stale []string, err error) {
	a.refused = false
	wanted := component.For(machine)
	stale = outdated(a.components, wanted)
	var errs []error
	for _, c := range wanted {
		if slices.Contains(stale, c.Name) {
			a.options.Log.Info("the change of cluster.yaml needs a restart", "component", c.Name)
			continue
		}
		errs = append(errs, a.rewrite(c))
	}
	return stale, errors.Join(errs...)
}

// outdated names the components that would be restarted.
func outdated(running, wanted []component.Component) []string {
	digests := map[string]string{}
	for _, c := range running {
		digests[c.Name] = c.Digest()
	}
	var names []string
	for _, c := range wanted {
		if c.Digest() != digests[c.Name] {
			names = append(names, c.Name)
		}
	}
	return names
}

func same(a, b *cluster.Spec) bool { return a.Digest() == b.Digest() }

// joined tells whether the node's join is complete.
func (a *Agent) joined() bool {
	select {
	case <-a.complete:
		return true
	default:
		return false
	}
}

const (
	turnEvery = 2 * time.Second
	// wellAgain is how long a node keeps the others waiting for it to be well.
	// It is less than the turn itself lasts, for a node that dies in it.
	wellAgain = 90 * time.Second
	// servesChange is why an agent does not end of its own accord.
	servesChange = "it serves a change of the cluster"
)

// takeTurns replaces what runs as an earlier cluster.yaml had it: one node after
// the other, each as soon as the others can do without it. That makes a new
// agent, which ends the turn when all is well again. Workers cannot take part,
// having no way to etcd; nothing of theirs depends on what can be changed.
func (a *Agent) takeTurns(ctx context.Context) {
	client := a.ownEtcd()
	if client == nil {
		return
	}
	register := membership.NewRegister(client)
	a.endTurn(ctx, register)
	tick := time.NewTicker(turnEvery)
	defer tick.Stop()
	for last := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if stale := a.stale.Load(); stale == nil || len(*stale) == 0 {
			continue
		}
		waits := a.waitsFor(ctx, register)
		if waits == "" {
			waits = a.useTurn(ctx, register, a.takeTurn)
		}
		if waits == "" {
			return
		}
		if waits != last {
			last = waits
			a.options.Log.Info("components are replaced later", "reason", waits)
		}
	}
}

// waitsFor is why it is not this node's turn; empty: it is.
func (a *Agent) waitsFor(ctx context.Context, register *membership.Register) string {
	if a.server != nil && a.server.external != nil {
		if err := a.server.external.known(); err != nil { // the turn is noted there
			return err.Error()
		}
	}
	limited, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	spec, name := a.spec.Load(), a.machine.Node.Name
	reports := a.agents.Reports(limited, spec.Spec.Nodes)
	if waits := advise.Turn(spec, reports, name); waits != "" {
		return waits
	}
	if a.serves() > 0 {
		return servesChange
	}
	mine, err := register.TakeTurn(limited, name)
	switch {
	case err != nil && advise.NothingToLose(spec, reports, name):
		return ""
	case err != nil:
		return err.Error()
	case !mine:
		return "it is another node's turn"
	}
	// Whoever had it before may have been well a moment ago only.
	waits := advise.Turn(spec, a.agents.Reports(limited, spec.Spec.Nodes), name)
	if waits == "" && a.serves() > 0 {
		waits = servesChange
	}
	if waits != "" {
		a.giveBack(ctx, register)
	}
	return waits
}

// giveBack lets others have a turn that was this node's.
func (a *Agent) giveBack(ctx context.Context, register *membership.Register) {
	limited, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	if err := register.EndTurn(limited, a.machine.Node.Name); err != nil && ctx.Err() == nil {
		a.options.Log.Warn("cannot end this node's turn", "error", err)
	}
}

// endTurn waits until the node is well and lets the others have their turn, if
// it was this node's.
func (a *Agent) endTurn(ctx context.Context, register *membership.Register) {
	limited, cancel := context.WithTimeout(ctx, wellAgain)
	defer cancel()
	if err := a.supervisor.Wait(limited); err != nil {
		return // the turn ends by itself
	}
	a.retry(limited, "let others have their turn", func(ctx context.Context) error {
		asking, done := context.WithTimeout(ctx, askPatience)
		defer done()
		return register.EndTurn(asking, a.machine.Node.Name)
	})
}

// ownEtcd is how this node speaks to etcd; nil on a worker.
func (a *Agent) ownEtcd() *etcd.Client {
	switch {
	case a.server != nil:
		return a.server.etcd
	case a.member != nil:
		return a.member.etcd
	}
	return nil
}
