package endpoint

import (
	"bufio"
	"context"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"kuorum/internal/pause"
)

const (
	// listenInterval is how often the pool looks whether answers are missing, and a keeper at what may have changed.
	listenInterval = 40 * time.Millisecond
	// owingFor is how long a backend may say nothing while its client speaks before
	// it is checked, out of turn. Many answers take longer: a check costs little.
	owingFor = 40 * time.Millisecond
	// earshot is how many connections of a backend are looked at each time. The
	// kernel chooses none of them: map order is as good as chance.
	earshot = 8
	// hangingFor is how long a client waits before all backends are asked to do some work, and
	// provenFor how long one that has done it is not asked again: requests may take long.
	hangingFor, provenFor = 100 * time.Millisecond, 500 * time.Millisecond
	// leastHang is how much later than another one may do it and still get new clients, counted as member.late is. A disk that stands
	// still for a moment, or a long way, is no reason to send clients elsewhere.
	leastHang = 6 * cachePause
	// cachePause is from one read of a backend's cache to the next, see try.
	cachePause = 40 * time.Millisecond
	// promptly is within what time such a read shows that the backend has a processor to spare. One whose etcd was frozen
	// took 4 ms in the median, one that had more to do than it could 170 ms.
	promptly = 2 * cachePause
	// taken is the share of time with processes in wait for a processor above which all of them are taken, always.
	taken = 0.9
	// scarce is that above which an API server may get none for some tenths of a second, as when a burst begins.
	scarce = 0.75
)

// listenIn has a backend checked at once when it stops answering its clients,
// long before its next check is due: that makes frequent checks needless while
// nobody waits for anything. It returns when ctx is done.
func (p *pool) listenIn(ctx context.Context) {
	beat(ctx, func() {
		now := time.Now()
		for _, m := range p.owing(now) {
			m.ask()
		}
		p.tell(ctx, p.stuck(now))
	})
}

// beat calls look at once and then every listenInterval, until ctx is done. All who look do so at the same moments:
// to be woken costs an idle balancer far more than the looks.
func beat(ctx context.Context, look func()) {
	for look(); pause.For(ctx, listenInterval-time.Duration(time.Now().UnixNano())%listenInterval); {
		look()
	}
}

// owing lists the backends to check: those that owe somebody an answer, or all when one has for so long
// that it may live and not work. Only beside the others can that be told from an election of etcd.
func (p *pool) owing(now time.Time) []*member {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.members) > 1 && slices.ContainsFunc(p.members, func(m *member) bool { return m.awaited.IsZero() && m.hangs(now) }) {
		p.pressAll(now)
		return slices.Clone(p.members)
	}
	var list []*member
	for _, m := range p.members {
		if m.state == Healthy && m.owes(now) {
			list = append(list, m)
		}
	}
	return list
}

// pressAll has every backend do some work. Also one whose own clients have asked nothing must: they may be watching,
// and nobody else would find out that its etcd, which led, is why the others wait.
func (p *pool) pressAll(now time.Time) {
	p.pressed = now
	for _, m := range p.members {
		if m.awaited.IsZero() && m.bound(now) {
			m.awaited = now
		}
		if p.owesWork(m) {
			signal(m.press)
		}
	}
}

// pressAfter follows a check of m, which was in that state before. When it begins to say that it does not work, or says
// nothing, all are put to the test: its clients may only be watching, and would wait for illFor.
func (p *pool) pressAfter(m *member, before State, v verdict, now time.Time) {
	if before == Healthy && (v == slow || v == ill) {
		p.pressAll(now)
	}
	if p.owesWork(m) {
		signal(m.press)
	}
}

// owesWork tells whether m is to do some work, and is there to be asked.
func (p *pool) owesWork(m *member) bool {
	return m.did.Before(p.pressed) && (m.state == Healthy || m.ailing)
}

// keepTrying has m do some work when it is pressed to, on a connection of its own: a check that waits for /readyz
// does not delay that, nor does that delay the pings. It returns when ctx is done.
func (p *pool) keepTrying(ctx context.Context, m *member) {
	s := newSession(p.cfg, m.Address)
	defer s.close()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.press:
		}
		if p.locked(p.owesWork, m) && !p.try(ctx, m, s) {
			s.close()
		}
	}
}

// try has m read from etcd, for three Timeouts at most, and tells whether it did. While another does and m does not, it is asked
// to read from its cache as well: one that does so promptly, time and again, has a processor, and it is etcd that it waits for.
func (p *pool) try(ctx context.Context, m *member, s *session) (did bool) {
	ctx, cancel := context.WithTimeout(ctx, slowness*time.Duration(p.cfg.Timeout))
	defer cancel()
	if _, err := s.connect(ctx); err != nil {
		return false
	}
	var control sync.WaitGroup
	defer control.Wait()
	trying, end := context.WithCancel(ctx)
	defer end()
	control.Go(func() { p.askForLeader(trying, m, s) })
	control.Go(func() {
		for pause.For(trying, cachePause) {
			if !s.usable() { // API servers end connections by chance, see --goaway-chance
				signal(m.press)
				cancel()
			} else if asked := time.Now(); p.locked(p.behind, m) && s.read(ctx, fromCache) {
				p.noteCached(m, time.Since(asked))
			}
		}
	})
	for {
		if asked := time.Now(); s.read(ctx, fromEtcd) {
			p.noteWork(m, asked)
			return true
		}
		if !pause.For(ctx, hopefulInterval) {
			return false
		}
	}
}

// askForLeader asks m, once it is behind, whether its etcd has a leader. Without one an API server keeps itself too busy
// to read promptly (ADR 0052), and would pass for overloaded. It blocks until ctx ends at most, as that does when m has worked.
func (p *pool) askForLeader(ctx context.Context, m *member, s *session) {
	for behind := false; !behind; behind = p.locked(p.behind, m) {
		if !pause.For(ctx, cachePause) {
			return
		}
	}
	if !s.leaderless(ctx) || !pause.For(ctx, leastHang) { // the lead may be changing hands
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.behind(m) {
		m.late = p.latest()
	}
}

// latest is later than anybody is waited for.
func (p *pool) latest() time.Duration { return time.Duration(p.cfg.Timeout) + leastHang }

// Events have no watch cache, so LeaderWatch goes to etcd, whose members answer it with NoLeader while they have none.
// The version is one that will never come: nothing has to be read first.
const (
	LeaderWatch = "/api/v1/namespaces/default/events?watch=1&fieldSelector=metadata.name%3Dkuorum-endpoint&resourceVersion=4000000000000000000"
	NoLeader    = "etcdserver: no leader"
)

// leaderless tells whether the backend's etcd has no leader. While that has one it blocks, until ctx ends.
func (s *session) leaderless(ctx context.Context) bool {
	resp, err := s.get(ctx, LeaderWatch)
	if err != nil {
		return false
	}
	defer func() { _ = resp.Body.Close() }()
	event, _ := bufio.NewReader(io.LimitReader(resp.Body, maxAnswer)).ReadString('\n') // what has come is enough
	return strings.Contains(event, NoLeader)
}

// locked is a question about m by who has not the mutex.
func (p *pool) locked(question func(*member) bool, m *member) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return question(m)
}

// behind tells whether another has worked and m has not, and it is of use to count for how long.
func (p *pool) behind(m *member) bool {
	return (m.idle || p.outdone(m)) && m.late < p.latest()
}

// noteCached notes that m has read from its cache, which took so long.
func (p *pool) noteCached(m *member, took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if took < promptly && p.behind(m) { // it may have read from etcd meanwhile
		m.late += cachePause
	}
}

// noteWork notes that m has read from etcd, as it was asked to then, and learns from how late that is.
// One that is later than Timeout has stood still.
func (p *pool) noteWork(m *member, asked time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.late < time.Duration(p.cfg.Timeout) {
		p.lag.note(m.late, time.Now())
	}
	m.did, m.idle, m.late = asked, false, 0
	if !asked.Before(m.awaited) {
		m.awaited = time.Time{}
	}
}

// bound tells whether m should answer its clients soon: not while it stops, nor when all that had waited
// for it have just come.
func (m *member) bound(now time.Time) bool {
	if now.Before(m.leaving) {
		return false
	}
	return m.state == Healthy && now.Sub(m.since) >= busyFor || m.ailing
}

// hangs tells whether a client has asked something and not had a word for hangingFor.
func (m *member) hangs(now time.Time) bool {
	if !m.bound(now) || now.Sub(m.did) < provenFor {
		m.asker = nil
		return false
	}
	if m.asker != nil {
		silence, known := m.asker.silence()
		if _, there := m.links[m.asker]; !there || !known || now.Add(-silence.Server).After(m.asks) {
			m.asker = nil
		}
	}
	for l := range m.sample {
		if m.asker != nil {
			break
		}
		silence, known := l.silence()
		if at := now.Add(-silence.Client); known && silence.Client < silence.Server && at.After(m.did) {
			m.asker, m.asks = l, at
		}
	}
	return m.asker != nil && now.Sub(m.asks) >= hangingFor
}

// stuck takes their clients from the backends that do not work while another does. It may be a disk that hangs, and
// etcd with it: who has asked there would wait for seconds. But most stalls of a disk are over within Timeout, and a write that is cut off
// cannot just be sent again: so long one that says it is ready only gets no new clients.
func (p *pool) stuck(now time.Time) []event {
	p.mu.Lock()
	defer p.mu.Unlock()
	var events []event
	for _, m := range p.members {
		if !m.bound(now) || !p.outdone(m) || m.late < leastHang+p.lag.worst(now) {
			continue
		}
		if !m.idle {
			m.stumble(now)
		}
		m.idle = true
		if m.state == Healthy && m.late < time.Duration(p.cfg.Timeout) {
			continue
		}
		m.awaited = time.Time{}
		if cut := m.drop(); len(cut) > 0 {
			events = append(events, event{m.Backend, m.state, m.state, "its clients wait, and others work", cut})
		}
	}
	return events
}

// outdone tells whether another has worked since m is awaited. One that has just recovered does not count: the
// first of several would get everything.
func (p *pool) outdone(m *member) bool {
	return !m.awaited.IsZero() && slices.ContainsFunc(p.members, func(other *member) bool {
		return other != m && other.state == Healthy && other.since.Before(m.awaited) && !other.did.Before(m.awaited)
	})
}

// dead tells whether m, if it is down, should lose its clients: its machine is away, or it alone is silent. Where all
// stand still, as when they share a disk or processors, each request that is cut off is lost for nothing. The first
// of them to go on gives the others illFor to follow.
func (p *pool) dead(m *member, now time.Time) bool {
	if m.state != Down {
		return false
	}
	answers := func(other *member) bool {
		return other.state != Down && !other.heard.Before(m.missed) && (other.since.Before(m.missed) || now.Sub(other.since) >= illFor)
	}
	silence := p.pace.limit(now, slowness*time.Duration(p.cfg.Timeout)) / 2 // who is lost has said nothing for two thirds of that
	return m.away.Load() || slices.ContainsFunc(p.members, answers) && (m.still || now.Sub(m.spoke()) >= silence)
}

// askBeside has all others checked now.
func (p *pool) askBeside(m *member) {
	for _, other := range p.members {
		if other != m {
			other.ask()
		}
	}
}

// moment is a time, and for how long processes of this machine had waited for processors by then.
type moment struct {
	at     time.Time
	waited time.Duration
}

// moment is that of now. It costs a look at a file, which is too much for each listenInterval.
func (p *pool) moment(now time.Time) moment { return moment{now, p.waiting()} }

// crowded tells whether processes waited for a processor for more than that share of the time from m until now.
func (m moment) crowded(now moment, share float64) bool {
	waited := now.waited - m.waited
	return !m.at.IsZero() && float64(waited) > share*float64(now.at.Sub(m.at))
}

const (
	// leastLimit is how long a backend may owe the answer to a ping where
	// answers have been quick of late: a frozen one costs its clients that long.
	leastLimit = 150 * time.Millisecond
	// scarceLimit takes its place while processors are scarce. A frozen machine is still left within a second.
	scarceLimit = 4 * leastLimit
	// slowness is by how much an answer may take longer than the slowest of late
	// before it is taken for none.
	slowness = 3
	// lately is at least how long, and at most twice how long, an answer counts.
	lately = 30 * time.Second
)

// pace learns from the answers of all backends how long one may take:
// where the processors are busy everybody is slow, and nobody is dead. The zero
// value has seen no answer. It may be used by several goroutines.
type pace struct {
	mu           sync.Mutex
	slowest      time.Duration // since began
	slowestUntil time.Duration // in the period before
	began        time.Time
}

// note learns from an answer that took so long, even if nobody waited for it.
func (p *pace) note(took time.Duration, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.turn(now)
	p.slowest = max(p.slowest, took)
}

// limit is how long an answer may take now, never longer than most.
func (p *pace) limit(now time.Time, most time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.turn(now)
	return min(most, max(leastLimit, slowness*max(p.slowest, p.slowestUntil)))
}

// worst is how long the slowest answer of late took.
func (p *pace) worst(now time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.turn(now)
	return max(p.slowest, p.slowestUntil)
}

// turn begins a new period when the present one has lasted.
func (p *pace) turn(now time.Time) {
	switch age := now.Sub(p.began); {
	case age < lately:
	case age < 2*lately:
		p.slowestUntil, p.slowest, p.began = p.slowest, 0, now
	default:
		p.slowestUntil, p.slowest, p.began = 0, 0, now
	}
}
