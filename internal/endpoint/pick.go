package endpoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"kuorum/internal/relay"
)

// State of a backend, as its checks see it.
type State string

// The states of a backend. Only Healthy ones get connections, unless none is that answers in time: see Order.
const (
	// Unknown backends have not been judged yet.
	Unknown State = "unknown"
	// Healthy backends answer 200.
	Healthy State = "healthy"
	// Draining backends answer, but anything else than 200. They are stopping or
	// starting: connections stay for a while. Or they cannot do their work, since
	// their etcd is away: connections stay for illFor, or little longer.
	Draining State = "draining"
	// Refused means that nothing listens, but the machine is alive. Either the
	// process died, then its kernel has ended its connections; or it is
	// stopping, then it is still finishing requests. Each connection is closed once
	// its client waits for no answer, or asks in vain, if another backend works.
	Refused State = "refused"
	// Down backends do not answer in time: dead or unreachable machines, and
	// frozen processes. Their connections are closed at once, unless all stand still.
	Down State = "down"
)

// Candidate is what Order needs to know about a backend.
type Candidate struct {
	Name  string
	State State
	// Suspect is set from a failed connect until the next check, while it comes and goes, and while a check takes long.
	Suspect bool
	// Settling is set for settleFor after it has started.
	Settling bool
	// Slow is set while it has been healthy and owes an answer for longer than a check waits. That it may still count as
	// Healthy makes it no better than others that are slow: pings are waited for longest. See ADR 0048.
	Slow bool
	// Shunned is set while it is about to stop, while its machine is silent, and while it does no work.
	Shunned     bool
	Connections int
}

// Order returns the indices of candidates in the order in which to try them:
// first by state, then by fewest connections, then the one named local. Those
// still equal take turns: number turn (modulo their count) is first. It is
// pure; nothing is left out, since a wrong checker must not make a reachable
// API unreachable.
func Order(candidates []Candidate, local string, turn uint) []int {
	order := make([]int, len(candidates))
	for i := range order {
		order[i] = i
	}
	n := uint(len(candidates))
	slices.SortFunc(order, func(i, j int) int {
		a, b := candidates[i], candidates[j]
		return cmp.Or(
			cmp.Compare(a.rank(), b.rank()),
			cmp.Compare(a.Connections, b.Connections),
			cmp.Compare(a.distance(local), b.distance(local)),
			cmp.Compare((uint(i)+n-turn%n)%n, (uint(j)+n-turn%n)%n),
		)
	})
	return order
}

func (c Candidate) rank() int {
	listens := c.State == Healthy || c.State == Draining
	switch {
	case listens && c.Shunned:
		return 5
	case listens && c.Slow:
		return 4
	case c.State == Healthy && c.Suspect:
		return 2
	case c.State == Healthy && c.Settling:
		return 1
	case c.State == Healthy:
		return 0
	case c.State == Unknown:
		return 3
	case c.State == Draining:
		return 5
	case c.State == Refused: // Fails at once, and if it does not, it is back.
		return 6
	default:
		return 7
	}
}

func (c Candidate) distance(local string) int {
	if c.Name == local {
		return 0
	}
	return 1
}

// find looks for a backend for one client, and does not block. It tries every backend that has not failed that client at most once,
// best first, within dialBudget. The next is tried also when one has
// not accepted within slowDial; the first that does is taken (as RFC 8305 has it
// for the addresses of one host). done is called once; with a link, by who has called the dialer's own.
func (p *pool) find(dial dialer, failed []*member, done func(*link, error)) {
	s := &search{pool: p, dial: dial, done: done, over: make(chan struct{}), tried: slices.Clone(failed)}
	for _, m := range failed {
		s.fail(m, errors.New("ended without an answer"))
	}
	s.try()
}

// search is for a backend that accepts one client.
type search struct {
	pool *pool
	dial dialer
	done func(*link, error)
	once sync.Once
	over chan struct{} // closed when there is a result

	mu    sync.Mutex
	tried []*member
	errs  []error // one for each of them that has failed
}

// try begins an attempt with the next backend. Nearly all end at once: only a slow one costs a goroutine.
func (s *search) try() {
	m, standing, err := s.next()
	if err != nil {
		s.finish(nil, err)
	}
	if m == nil {
		return
	}
	abort := make(chan func(error), 1)
	slow := time.AfterFunc(s.pool.slow, func() {
		m.ask()
		s.try()
		(<-abort)(s.bear(standing))
	})
	abort <- s.dial(m.Address, func(w wire, err error) {
		slow.Stop()
		if l, err := s.pool.settle(standing, m, w, err); err != nil {
			s.fail(m, err)
			s.try()
		} else if !s.finish(l, nil) {
			closeAll(l)
		}
	})
}

// bear blocks for as long as a slow attempt is of use, and says why it is no more.
func (s *search) bear(standing context.Context) error {
	select {
	case <-time.After(s.pool.dialLimit() - s.pool.slow):
		return context.DeadlineExceeded
	case <-s.over:
	case <-standing.Done():
	}
	return context.Canceled
}

// next is nil when nobody is left to try. It fails when no attempt is under way either.
func (s *search) next() (m *member, standing context.Context, err error) {
	select {
	case <-s.over:
		return nil, nil, nil
	default:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if m, standing = s.pool.acquire(s.tried); m != nil {
		s.tried = append(s.tried, m)
	} else if len(s.errs) == len(s.tried) {
		err = fmt.Errorf("cannot reach any API server: %w", errors.Join(s.errs...))
	}
	return m, standing, err
}

func (s *search) fail(m *member, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.errs = append(s.errs, fmt.Errorf("%s: %w", m.Name, err))
}

// finish tells whether this is the result: another may have been quicker.
func (s *search) finish(l *link, err error) (first bool) {
	s.once.Do(func() {
		first = true
		close(s.over)
		s.done(l, err)
	})
	return first
}

// acquire reserves a place at the best backend not tried yet, so that clients
// arriving together spread. It returns nil when all have been tried.
func (p *pool) acquire(tried []*member) (m *member, standing context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	candidates, now := make([]Candidate, len(p.members)), time.Now()
	for i, m := range p.members {
		candidates[i] = m.candidate(now, time.Duration(p.cfg.Timeout))
	}
	if len(tried) == 0 {
		p.turn++
	}
	for _, i := range Order(candidates, p.local, p.turn) {
		if m := p.members[i]; !slices.Contains(tried, m) {
			m.load++
			return m, m.standing
		}
	}
	return nil, nil
}

// settleFor is how long a backend is passed over that has just started. It has the fewest connections, and would get all
// new ones while its caches fill and the rest of its machine starts (ADR 0085).
const settleFor = 10 * time.Second

// arrive notes a verdict that m is ready, in the state that it had before.
func (m *member) arrive(before State, now time.Time) {
	if before != Unknown && m.alive.IsZero() {
		m.settled = now.Add(settleFor)
	}
}

// candidate is m as Order sees it, where a check waits for timeout.
func (m *member) candidate(now time.Time, timeout time.Duration) Candidate {
	owes := func(long time.Duration) bool { return !m.owed.IsZero() && now.Sub(m.owed) >= long }
	return Candidate{
		Name: m.Name, State: m.state, Connections: m.load,
		Suspect:  m.suspect || now.Before(m.unsteady) || owes(leastLimit),
		Settling: now.Before(m.settled),
		Slow:     owes(timeout),
		Shunned:  m.idle || now.Before(m.leaving),
	}
}

// settle turns a reserved place into a link, or gives it back, by how an attempt has ended.
func (p *pool) settle(standing context.Context, m *member, w wire, err error) (*link, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case standing.Err() != nil:
		m.load--
		if err == nil {
			closeAll(w)
		}
		return nil, errors.New("went down or was removed while connecting")
	case err != nil:
		m.load--
		if !errors.Is(err, context.Canceled) && !relay.Shortage(err) { // else another was quicker, or it is this machine's fault
			m.doubt()
		}
		return nil, err
	}
	l := &link{wire: w, began: time.Now(), gate: &p.gate, backend: m}
	l.release = func() { p.release(m, l) }
	m.links[l] = struct{}{}
	return l, nil
}

// dialLimit is the time for one attempt: even if all backends but the last
// swallow packets, the last gets its turn.
func (p *pool) dialLimit() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return min(time.Duration(p.cfg.Timeout), dialBudget/time.Duration(len(p.members)))
}

// verdict of one check.
type verdict int

const (
	// silent: no answer in time, or the connection broke.
	silent verdict = iota
	// ready: answered 200.
	ready
	// unasked: this process had not even the means to ask. It says nothing of the backend.
	unasked
	// slow: it lives, and does not say in time whether it is ready. While etcd has no leader, or clients ask
	// more than can be done, all API servers are like that, and to cut everything would help nobody.
	slow
	// unready: something lives there, but it is about to stop, or the check itself
	// cannot judge (wrong certificate). Never a reason to cut soon.
	unready
	// ill: it says itself that it does not work.
	ill
	// refused: nothing listens.
	refused
	// lost: it was well, and does not even answer a ping any more, nor any client, for longer
	// than anybody has needed of late.
	lost
)

// health is the state machine of one backend. It is a value: next returns the
// new one.
type health struct {
	state State
	since time.Time // of state
	fails int       // silent verdicts in a row
	good  int       // ready verdicts in a row
	ill   time.Time // since when it says that it does not work; zero: it does not say so
}

// next applies one verdict. Not ready, refused and lost count at once; silence
// must repeat fall times, because one slow answer is no reason to cut
// everything.
func (h health) next(v verdict, fall, rise int, now time.Time) health {
	if v == unasked {
		return h
	}
	fails, good, since := h.fails, h.good, h.ill
	h.fails, h.good, h.ill = 0, 0, time.Time{}
	switch v {
	case ready:
		h.good = min(good+1, rise)
		if h.good < rise {
			return h
		}
		return h.to(Healthy, now)
	case unready:
		return h.to(Draining, now)
	case ill:
		if h.ill = since; since.IsZero() {
			h.ill = now
		}
		return h.to(Draining, now)
	case slow:
		h.fails, h.ill = min(fails+1, fall), since
		if h.fails < fall {
			return h
		}
		if since.IsZero() {
			h.ill = now
		}
		return h.to(Draining, now)
	case refused:
		return h.to(Refused, now)
	case lost:
		return h.to(Down, now)
	default:
		h.fails, h.ill = min(fails+1, fall), since
		if h.fails < fall {
			return h
		}
		return h.to(Down, now)
	}
}

func (h health) to(state State, now time.Time) health {
	if h.state != state {
		h.state, h.since = state, now
	}
	return h
}

// illFor is how long a backend may at least say that it does not work before its clients
// are sent to one that does: etcd may be electing a leader, and all of them say so.
const illFor = 2 * time.Second

// incurable reports whether the backend's connections should be closed because it says
// that it does not work while another works: it has since better, and has said so
// again illFor after this one fell ill, at works (zero: none does). The first of
// several to recover does not get everything. Who asks an ill one waits in vain, for
// half a minute.
func (h health) incurable(now, better, works time.Time) bool {
	return h.state == Draining && !h.ill.IsZero() && !better.IsZero() && now.Sub(better) >= illFor && works.Sub(h.ill) >= illFor
}

// overdue reports whether the backend's connections should be closed because
// their clients would be better off elsewhere. better is the time since which
// another backend has been healthy, zero if none is: without one, a poor
// connection is all there is. The drain time counts from the later of the two
// so that the first of several backends to recover does not get everything.
func (h health) overdue(now, better time.Time, drain time.Duration) bool {
	return (h.state == Draining || h.state == Refused) && !better.IsZero() && now.Sub(h.since) >= drain && now.Sub(better) >= drain
}
