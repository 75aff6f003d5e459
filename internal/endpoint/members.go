package endpoint

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"kuorum/internal/parting"
	"kuorum/internal/pause"
	"kuorum/internal/readiness"
)

func newMember(b Backend) *member {
	standing, end := context.WithCancel(context.Background())
	return &member{
		Backend:  b,
		kick:     make(chan struct{}, 1),
		press:    make(chan struct{}, 1),
		poll:     readiness.NewPoll(),
		removed:  make(chan struct{}),
		standing: standing, end: end,
		state: Unknown, since: time.Now(),
		links: map[*link]struct{}{},
	}
}

// replace sets the list of backends. A backend that is in the old list and the
// new one, by name and address, stays the same member.
func (p *pool) replace(backends []Backend, local string) {
	p.mu.Lock()
	before, localBefore := p.members, p.local
	p.members, p.local = make([]*member, len(backends)), local
	var added, removed []Backend
	for i, b := range backends {
		if old := slices.IndexFunc(before, func(m *member) bool { return m.Backend == b }); old >= 0 {
			p.members[i] = before[old]
			continue
		}
		p.members[i] = newMember(b)
		p.fresh = append(p.fresh, p.members[i])
		added = append(added, b)
	}
	for _, m := range before {
		if !slices.Contains(p.members, m) {
			m.fall()
			close(m.removed)
			removed = append(removed, m.Backend)
		}
	}
	p.change()
	p.mu.Unlock()
	signal(p.changed)
	if len(added)+len(removed) > 0 || local != localBefore {
		p.log.Info("backends replaced", "added", added, "removed", removed, "local", local)
	}
}

// run attends to every member from its addition to its end. It returns when
// ctx is done and all checks have ended. It must run once only.
func (p *pool) run(ctx context.Context) {
	var members sync.WaitGroup
	defer members.Wait()
	members.Go(func() { p.listenIn(ctx) })
	for {
		for _, m := range p.takeFresh() {
			members.Go(func() { p.attend(ctx, m) })
		}
		select {
		case <-ctx.Done():
			return
		case <-p.changed:
		}
	}
}

func (p *pool) takeFresh() []*member {
	p.mu.Lock()
	defer p.mu.Unlock()
	fresh := p.fresh
	p.fresh = nil
	return fresh
}

// attend checks m until ctx is done, or m was removed and its connections have
// had their time. It is checked until then so that a removed machine that is
// switched off too early loses its connections at once, as any other.
func (p *pool) attend(ctx context.Context, m *member) {
	ctx, cancel := context.WithCancel(ctx)
	var checks sync.WaitGroup
	checks.Go(func() { p.keepChecking(ctx, m) })
	checks.Go(func() { p.keepTrying(ctx, m) })
	checks.Go(func() { p.keepAsking(ctx, m) })
	select {
	case <-ctx.Done():
	case <-m.removed:
		pause.For(ctx, time.Duration(p.cfg.DrainTimeout))
	}
	ended := ctx.Err() != nil
	cancel()
	checks.Wait()
	if !ended {
		p.expel(m)
	}
}

// expel closes the connections that a removed member still has.
func (p *pool) expel(m *member) {
	p.mu.Lock()
	links := m.drop()
	p.mu.Unlock()
	for _, l := range links {
		closeAll(l)
	}
	if len(links) > 0 {
		p.log.Warn("closed the connections of a removed backend", "backend", m.Name,
			"address", m.Address, "closed_connections", len(links))
	}
}

// keepChecking returns when ctx is done.
func (p *pool) keepChecking(ctx context.Context, m *member) {
	probe := newProbe(p.cfg, m.Address, &p.pace, func() bool { return p.dispensable(m) })
	probe.away, probe.spoke = &m.away, func() time.Time { return p.spoke(m) }
	defer probe.close()
	watch(ctx, time.Duration(p.cfg.Interval), m.kick, func(ctx context.Context) {
		if p.doubted(m) {
			// Clients could not connect, or it has said that it is not ready: begin as a client does.
			probe.close()
		}
		p.noteQuestion(m)
		r := p.checkBy(ctx, probe, m)
		if ctx.Err() != nil {
			return
		}
		p.record(ctx, m, r)
		if p.hopeful(m) {
			m.kickAfter(hopefulInterval)
		}
	})
}

// A process stands still when so many looks in a row, this far apart, find it held, and it has not run between them.
const stillLooks, stillPause = 4, 30 * time.Millisecond

var errStill = errors.New("its process stands still")

// checkBy checks m. How long to wait for an answer is a guess, but not where that is on this machine: the kernel
// tells a process that is frozen from one that is slow.
func (p *pool) checkBy(ctx context.Context, probe *probe, m *member) result {
	if !p.locked(func(m *member) bool { return m.Name == p.local && m.state == Healthy }, m) || !p.dispensable(m) {
		return probe.check(ctx)
	}
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	go func() {
		if awaitStill(ctx, p.held) {
			end(errStill)
		}
	}()
	r := probe.check(ctx)
	if r.verdict != ready && errors.Is(context.Cause(ctx), errStill) {
		r.verdict, r.err, r.strained = lost, errStill, false
	}
	return r
}

// awaitStill blocks until a process stands still, or ctx ends: then it is false.
func awaitStill(ctx context.Context, look func() (used time.Duration, held bool)) bool {
	var last time.Duration
	for looks := 0; looks < stillLooks; {
		if !pause.For(ctx, stillPause) {
			return false
		}
		switch used, held := look(); {
		case !held:
			looks = 0
		case used != last:
			looks, last = 1, used
		default:
			looks++
		}
	}
	return true
}

// noteQuestion notes that a check of m begins.
func (p *pool) noteQuestion(m *member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.state == Healthy && m.owed.IsZero() {
		m.owed = time.Now()
	}
}

// busyFor is how long an API server that has just become healthy may be slow: all
// that had waited for it comes at once.
const busyFor = 3 * time.Second

// dispensable tells whether m's clients have somewhere else to go.
func (p *pool) dispensable(m *member) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.better(m).IsZero() && time.Since(m.since) >= busyFor
}

// watch runs check at once, then every interval from start to start, and at
// once whenever kick is sent to. A check that takes longer than the interval
// is followed by the next without a pause. It returns when ctx is done.
func watch(ctx context.Context, interval time.Duration, kick <-chan struct{}, check func(context.Context)) {
	for ctx.Err() == nil {
		next := time.NewTimer(interval)
		check(ctx)
		select {
		case <-ctx.Done():
		case <-kick:
		case <-next.C:
		}
		next.Stop()
	}
}

// signal never blocks: c has room for one, and who has yet to look at an earlier one needs no other.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// A backend that is not healthy since a short time may be starting: somebody
// waits for it, so it is asked more often.
const (
	hopefulInterval = 100 * time.Millisecond
	hopefulFor      = 30 * time.Second
)

func (p *pool) hopeful(m *member) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return m.state != Healthy && time.Since(m.since) < hopefulFor
}

// kickAfter asks for a check in a while, in place of the last one that it was called for. Only who checks m may call it.
func (m *member) kickAfter(d time.Duration) {
	if m.again != nil {
		m.again.Stop()
	}
	m.again = time.AfterFunc(d, m.ask)
}

// partAgain is how often a parting looks for connections to close.
const partAgain = 10 * time.Millisecond

// partAll sends all clients elsewhere. Those who have no other balancer come back: they are
// served until refuse has been called, and then have the answers that they wait for, too.
func (p *pool) partAll(ctx context.Context, refuse func()) {
	p.part(ctx, everyMember, 0, parting.Left.Over)
	refuse()
	p.part(ctx, everyMember, parting.Patient, func(left parting.Left, gone time.Duration) bool {
		return left.All == 0 || gone >= parting.Longest
	})
}

// part closes the connections with these backends, each when its client seems to wait
// for no answer: who connects again is served elsewhere. Those who connect meanwhile
// are left alone. It begins at that moment of a parting, and returns what is left when
// that is over, or when ctx ends.
func (p *pool) part(ctx context.Context, with func(*member) bool, from time.Duration, over func(parting.Left, time.Duration) bool) parting.Left {
	begun := time.Now()
	tick := time.NewTicker(partAgain)
	defer tick.Stop()
	for {
		gone := from + time.Since(begun)
		closing, left := p.paused(with, begun, gone)
		for _, l := range closing {
			closeAll(l)
		}
		if over(left, gone) {
			return left
		}
		select {
		case <-ctx.Done():
			return left
		case <-tick.C:
		}
	}
}

func everyMember(*member) bool { return true }

// leavingFor is how long a backend that is about to stop gets no new connections, if
// there is another. It has stopped by then, or will not.
const leavingFor = parting.Patient + 30*time.Second

// partFrom sends the clients of a backend elsewhere that is about to stop. It blocks as
// part does. The error is that there is no such backend, or no other that works.
func (p *pool) partFrom(ctx context.Context, address string) error {
	m, err := p.leave(address)
	if err != nil {
		return err
	}
	begun := time.Now()
	left := p.part(ctx, func(other *member) bool { return other == m }, 0, parting.Left.Over)
	p.log.InfoContext(ctx, "a backend is about to stop, its clients were sent elsewhere", "backend", m.Name,
		"took", time.Since(begun), "connections_left", left.All)
	return nil
}

func (p *pool) leave(address string) (*member, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.members, func(m *member) bool { return m.Address == address })
	if i < 0 {
		return nil, fmt.Errorf("no backend has the address %s", address)
	}
	m, now := p.members[i], time.Now()
	works := func(other *member) bool {
		return other != m && other.state == Healthy && !other.idle && now.After(other.leaving)
	}
	if !slices.ContainsFunc(p.members, works) {
		return nil, errors.New("no other backend works")
	}
	m.leaving = now.Add(leavingFor)
	return m, nil
}

// beginLull holds back what all clients send, for a moment.
func (p *pool) beginLull() {
	p.gate.Begin()
	p.log.Info("a lull begins, the lead of etcd is about to be handed over")
}

// silentFor is how long the API server of a machine that has gone silent gets no new connections, if there is
// another: the checks have found out by then how it is.
const silentFor = 5 * time.Second

// shun has new clients led to others than the API server of that machine, whose router is silent. If its processes stand
// still its kernel takes connections all the same, and nobody answers there.
func (p *pool) shun(machine netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range p.members {
		if m.machine() == machine {
			m.leaving = time.Now().Add(silentFor)
			m.ask()
		}
	}
}

// machine is where m is; not valid where it is known by a name.
func (m *member) machine() netip.Addr {
	at, _ := netip.ParseAddrPort(m.Address)
	return at.Addr()
}

// paused is member.paused for those backends.
func (p *pool) paused(with func(*member) bool, begun time.Time, gone time.Duration) (paused []*link, left parting.Left) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range p.members {
		if with(m) {
			more, rest := m.paused(begun, gone)
			paused = append(paused, more...)
			left.All, left.Asking = left.All+rest.All, left.Asking+rest.Asking
		}
	}
	return paused, left
}

// paused lists the connections from before begun that may be closed at that moment of a parting, and counts the
// others from before.
func (m *member) paused(begun time.Time, gone time.Duration) (paused []*link, left parting.Left) {
	for l := range m.links {
		if l.began.After(begun) {
			continue
		}
		silence, known := l.silence()
		if known && !l.unread.Load() && silence.Suffices(gone) {
			paused = append(paused, l)
			continue
		}
		left.All++
		if known && silence.Asking() {
			left.Asking++
		}
	}
	return paused, left
}
