package endpoint

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/lull"
	"kuorum/internal/readiness"
)

const (
	// dialBudget bounds the search for a backend that accepts one connection.
	dialBudget = 3 * time.Second
	// slowDial is how long a backend may take to accept one before it is checked,
	// and another is tried as well: a machine without power swallows the first
	// packet of a connection as it does all others.
	slowDial = 50 * time.Millisecond
)

// The kernel finds a peer that vanished without a word after twice this long.
const (
	patience = 15 * time.Second
	haste    = time.Second // when there is reason to think that it did
)

// pool knows all backends, their health and their connections.
type pool struct {
	// changed is sent to when there are fresh members.
	changed chan struct{}

	cfg Config // with defaults; members and local hold what may change
	log *slog.Logger

	pace pace          // of all backends, when they are pinged
	lag  pace          // by how much one was later to do some work than another
	slow time.Duration // slowDial, but for tests
	gate lull.Gate     // of all links
	// waiting is host.Waiting, but for tests.
	waiting func() time.Duration
	// held is host.Held of the local backend.
	held func() (time.Duration, bool)

	mu      sync.Mutex
	members []*member // never empty
	local   string
	fresh   []*member // added, and nobody attends to them yet
	turn    uint
	pressed time.Time // since when all are to do some work again
	lit     bool      // some backend was healthy at the last verdict
	dimmed  time.Time // when that ended
	version uint64
	turned  chan struct{} // closed at the next version, see States
}

// member is a backend in a pool, whose mutex guards what is below removed.
type member struct {
	Backend
	// kick asks for a check now instead of at the next interval.
	kick  chan struct{}
	again *time.Timer // see kickAfter
	// press asks for a trial of whether it works.
	press chan struct{}
	// poll has it asked for readiness out of turn while clients use it.
	poll *readiness.Poll
	// removed is closed when the backend is no longer one of the pool.
	removed chan struct{}
	away    atomic.Bool          // see probe
	latest  atomic.Pointer[link] // whose client was the last to say something; it may be closed

	health
	suspect bool      // a connect, or a question out of turn, failed since the last check that was more than a ping
	still   bool      // the last check has seen its process stand still
	idle    bool      // clients have waited in vain, and it has done no work since
	ailing  bool      // it says that it does not work; ill may not count yet
	leaving time.Time // until then it is about to stop
	fell    time.Time // when it went down last, from being well
	// unsteady is until when others are tried first, since its link comes and goes.
	unsteady time.Time
	settled  time.Time // the same, since it has just started
	load     int       // connections, and attempts at one
	links    map[*link]struct{}
	// alive is when the last check began that found it ready; zero: none has since it started.
	alive time.Time
	// heard is when the last check began that it answered at all, and missed that for which it went down.
	heard, missed time.Time
	// owed is when it was asked, being healthy, what it has not answered since; zero: nothing.
	owed time.Time
	// strained is when a check last found that it has more to do than it can.
	strained time.Time
	// works is when it said so itself for the last time, and did when it was last asked to do some, and did it.
	works, did time.Time
	// asker is a client that has asked something at asks, and not had a word since.
	asker *link
	asks  time.Time
	// awaited is since when clients, of any backend, have waited for so long that it may not work; zero: they have not.
	awaited time.Time
	// late is for how long it has done none while another has: a cachePause for each time that it has read from its cache
	// promptly meanwhile. So the time does not count in which it waits for a processor.
	late time.Duration
	// standing ends, and another begins, when the backend goes down or is removed:
	// who is connecting to it then must look further.
	standing context.Context
	end      context.CancelFunc // of standing
	problem  string             // of the last check
	latency  time.Duration
	judged   moment // the end of the last check
}

// result of one check.
type result struct {
	verdict verdict
	err     error // why it is not ready
	begun   time.Time
	latency time.Duration
	works   time.Time // when it said last that it is ready; zero unless it is
	// strained tells that it was slow even to show that it lives, and answered clients meanwhile.
	strained bool
}

// newPool starts to take turns at number turn, which should differ between the
// machines of a cluster so that they do not all prefer the same backend.
func newPool(cfg Config, turn uint, log *slog.Logger) *pool {
	p := &pool{
		changed: make(chan struct{}, 1), cfg: cfg, log: log, local: cfg.Local, turn: turn, slow: slowDial,
		waiting: host.Waiting, held: cfg.localHeld,
		version: uint64(time.Now().UnixNano()), turned: make(chan struct{}), //nolint:gosec // after 1970
	}
	for _, b := range cfg.Backends {
		p.members = append(p.members, newMember(b))
	}
	p.fresh = slices.Clone(p.members)
	return p
}

func (p *pool) release(m *member, l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(m.links, l)
	m.load--
}

// doubt passes over a healthy backend until it has been checked again, which
// it asks for. Others are passed over anyway.
func (m *member) doubt() {
	if m.state != Healthy || m.suspect {
		return
	}
	m.suspect = true
	m.ask()
}

// ask wants m checked now.
func (m *member) ask() { signal(m.kick) }

// fall tells those who are connecting to m.
func (m *member) fall() {
	m.end()
	m.standing, m.end = context.WithCancel(context.Background())
}

func (p *pool) doubted(m *member) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return m.suspect
}

// event is what a verdict did to one backend.
type event struct {
	Backend
	was, state State
	reason     string
	cut        []*link
}

// record applies the result of a check. Closing and logging may block, so they
// happen without the lock.
func (p *pool) record(ctx context.Context, m *member, r result) {
	p.mu.Lock()
	wasLit := p.lit
	events := p.apply(m, r, time.Now())
	wentDark := wasLit && !p.lit
	if wentDark {
		p.dimmed = time.Now()
	}
	p.mu.Unlock()
	p.tell(ctx, events)
	if wentDark {
		p.log.ErrorContext(ctx, "no backend is healthy, trying all of them")
	}
}

// tell ends the connections that are to be cut before it reports anything.
func (p *pool) tell(ctx context.Context, events []event) {
	for _, e := range events {
		for _, l := range e.cut {
			closeAll(l)
		}
	}
	for _, e := range events {
		p.report(ctx, e)
	}
}

func (p *pool) apply(m *member, r result, now time.Time) []event {
	before := m.state
	m.health = m.next(r.verdict, p.cfg.Fall, p.cfg.Rise, now)
	m.ailing = m.state == Draining && !m.ill.IsZero()
	judged := p.moment(now)
	if (r.strained || m.judged.crowded(judged, taken)) && now.Sub(m.since) < borneFor {
		// Every server says then at times that its etcd does not answer, and clients would be sent
		// from one to the next. It counts from when there are processors again.
		m.ill = time.Time{}
	}
	if r.verdict == ready {
		m.arrive(before, now)
	}
	m.note(r, judged)
	p.pressAfter(m, before, r.verdict, now)
	p.lit = !p.better(nil).IsZero()
	var events []event
	if m.state == Refused {
		m.leaving = time.Time{} // it has stopped; whatever else it says meanwhile, it is still about to
	}
	if m.state != before {
		p.change()
		events = append(events, p.turnedTo(m, before, r.begun, now))
	}
	for _, other := range p.members {
		if cut := p.leftBehind(other, now); len(cut) > 0 {
			events = append(events, event{other.Backend, other.state, other.state, other.problem, cut})
		}
	}
	return events
}

// note keeps what a check has found out, which ended at that moment.
func (m *member) note(r result, judged moment) {
	pinged := r.verdict == ready && !r.works.After(m.works) // so it began before any doubt
	m.judged, m.suspect, m.latency, m.problem = judged, m.suspect && pinged, r.latency, ""
	m.still = errors.Is(r.err, errStill)
	if r.err != nil {
		m.problem = r.err.Error()
	}
	if r.strained {
		m.strained = judged.at
	}
	if r.verdict != slow && r.verdict != silent {
		m.owed = time.Time{}
	}
	switch r.verdict {
	case ready:
		if !pinged {
			m.poll.Asked()
		}
		m.heard, m.alive, m.works = r.begun, r.begun, r.works
	case slow, unready, ill:
		m.heard = r.begun
	case refused:
		m.alive = time.Time{}
	}
}

// leftBehind are the connections with m whose clients would be better off elsewhere now. One that
// takes no more clients is stopping, and may let those that it has wait or try again until it
// has: they part from it as from a balancer that stops.
func (p *pool) leftBehind(m *member, now time.Time) []*link {
	better := p.better(m)
	if p.dead(m, now) || m.overdue(now, better, time.Duration(p.cfg.DrainTimeout)) || m.incurable(now, better, p.worked(m, now)) {
		return m.drop()
	}
	if m.state != Refused || better.IsZero() {
		return nil
	}
	gone := now.Sub(m.since)
	cut, _ := m.paused(m.since, gone)
	for _, l := range cut {
		delete(m.links, l)
	}
	for l := range m.links {
		if l.untold(gone) {
			cut = append(cut, l)
			delete(m.links, l)
		}
	}
	return cut
}

// borneFor is how long clients bear a server that is ill while processors are short: on some machines they always are.
// With illFor, and a check, it is less than upstream's leaders have to renew their leases, 10 s: who loses his ends.
const borneFor = 5 * time.Second

// strainedFor is how long a backend counts as strained after a check has found it so.
const strainedFor = 5 * time.Second

// unsteadyFor is how long a backend is passed over that has gone down twice in that time: it
// would take its clients with it again and again, since one that is back has the fewest.
const unsteadyFor = 20 * time.Second

// stumble notes that m has gone down from being well.
func (m *member) stumble(now time.Time) {
	if now.Sub(m.fell) < unsteadyFor {
		m.unsteady = now.Add(unsteadyFor)
	}
	m.fell = now
}

// turnedTo does what the new state of m demands, which a check has found that began then.
func (p *pool) turnedTo(m *member, before State, begun, now time.Time) event {
	e := event{Backend: m.Backend, was: before, state: m.state, reason: m.problem}
	switch m.state {
	case Down:
		m.fall()
		m.missed = begun
		if p.dead(m, now) || !slices.Contains(p.members, m) {
			e.cut = m.drop()
		}
		p.askBeside(m)
		if before == Healthy && !m.idle { // else it has already
			m.stumble(now)
		}
	case Refused:
		m.poke()
	}
	return e
}

func (p *pool) report(ctx context.Context, e event) {
	if e.was == e.state {
		p.log.WarnContext(ctx, "closed the connections of a backend", "backend", e.Name,
			"state", e.state, "reason", e.reason, "closed_connections", len(e.cut))
		return
	}
	level := slog.LevelWarn
	if e.state == Healthy {
		level = slog.LevelInfo
	}
	p.log.Log(ctx, level, "backend changed", "backend", e.Name, "address", e.Address,
		"state", e.state, "was", e.was, "reason", e.reason, "closed_connections", len(e.cut))
}

// poke makes the kernel ask for a sign of life on every connection. If the
// machine was cut off and is back already, it knows nothing of them and resets
// them; connections to a server that merely stopped listening stay.
func (m *member) poke() {
	for l := range m.links {
		_ = l.KeepAlive(haste) // it has just ended
	}
}

// drop lists the connections of m and forgets them, so that each is closed and
// reported once; they count as load until they are closed.
func (m *member) drop() []*link {
	links := make([]*link, 0, len(m.links))
	for l := range m.links {
		links = append(links, l)
	}
	clear(m.links)
	return links
}

// better is the time since which a backend other than m has been healthy; zero
// if none is.
func (p *pool) better(m *member) time.Time {
	var since time.Time
	for _, other := range p.members {
		if other == m || other.state != Healthy {
			continue
		}
		if since.IsZero() || other.since.Before(since) {
			since = other.since
		}
	}
	return since
}

// worked is when a healthy backend other than m last said that it works; zero if none is. If m has more to do
// than it can, one that has had so as well of late is no better: it would have again with these clients.
func (p *pool) worked(m *member, now time.Time) time.Time {
	var last time.Time
	for _, other := range p.members {
		if now.Sub(m.strained) < strainedFor && now.Sub(other.strained) < lately {
			continue
		}
		if other != m && other.state == Healthy && other.works.After(last) {
			last = other.works
		}
	}
	return last
}
