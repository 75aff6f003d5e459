package endpoint

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/lull"
	"kuorum/internal/parting"
	"kuorum/internal/relay"
)

const (
	// muteFor is how long a client may be connected and say nothing: as long as client-go
	// waits for a server in a TLS handshake.
	muteFor = 10 * time.Second
	// lastWords is how long a client may go on after its API server has ended its side.
	lastWords = 10 * time.Second
)

// forward links each client of fronts with a backend, and blocks as relay.Serve does. One for whom there is none is closed; only
// the first of them in a row is logged.
func (b *Balancer) forward(ctx context.Context, fronts []net.Listener) error {
	var stuck atomic.Bool
	note := func(err error) {
		if !stuck.Swap(err != nil) && err != nil && ctx.Err() == nil {
			go b.log.WarnContext(ctx, "cannot connect a client", "error", err) // no client must wait for a disk
		}
	}
	return relay.Serve(ctx, fronts, relay.Config{
		Arrive: b.keeper.receive, Lead: func(client *relay.Conn) { b.pool.lead(client, time.Now(), nil, note) },
		Mute: muteFor, LastWords: lastWords, KeepAlive: patience, Refuse: b.refuse, Log: b.log,
	})
}

// lead joins a client that began to speak then with a backend that has not failed it, or closes it; note hears which, and why. If that
// backend ends before it has said anything the client has sent no more than its hello of TLS, and gets another for as long as it would wait.
// Only the first search is noted: anybody can send what all backends hang up on.
func (p *pool) lead(client *relay.Conn, began time.Time, failed []*member, note func(error)) {
	p.find(dialFor(client), failed, func(l *link, err error) {
		if len(failed) == 0 {
			note(err)
		}
		if err != nil {
			closeAll(client)
			return
		}
		relay.Join(client, l.wire.(*relay.Conn), l, func() {
			if time.Since(began) >= muteFor {
				closeAll(client)
				return
			}
			p.lead(client, began, append(failed, l.backend), note)
		})
	})
}

// wire is a *relay.Conn, but for tests.
type wire interface {
	io.Closer
	host.Socket
	KeepAlive(idle time.Duration) error
}

// dialer connects to a backend as relay.Conn.Dial does.
type dialer func(address string, done func(wire, error)) (abort func(error))

func dialFor(client *relay.Conn) dialer {
	return func(address string, done func(wire, error)) func(error) {
		to, _ := netip.ParseAddrPort(address) // Validate has seen to it
		return client.Dial(to, func(server *relay.Conn, err error) { done(server, err) })
	}
}

// link is a connection to a backend, and the relay.Tap of it; closing it takes it off the books.
type link struct {
	wire
	talk
	once    sync.Once
	release func()
	backend *member
	hearing parting.Hearing // under the pool's mutex
}

func (l *link) Asks() (hold <-chan struct{}) {
	l.backend.latest.Store(l)
	l.backend.poll.Word()
	return l.talk.Asks()
}

func (l *link) Close() error {
	l.once.Do(l.release)
	return l.wire.Close()
}

// untold is parting.Hearing.Untold of l, whose backend has not listened for gone.
func (l *link) untold(gone time.Duration) bool {
	last, err := host.LastExchange(l)
	return err == nil && l.hearing.Untold(gone, time.Since(l.began), parting.Tally{Words: l.words.Load(), Bytes: last.BytesReceived})
}

// talk is what is known of what goes on between a client and a backend. Only the two
// of them know the requests that are under way; but as a rule there are none when the
// backend was the last to say something, some time ago.
type talk struct {
	began           time.Time
	asked, answered atomic.Int64 // when somebody last said something, in ns after began; zero: never
	words           atomic.Int64 // how often the client has
	unread          atomic.Bool  // a part of an answer waits here for the client
	gate            *lull.Gate   // that the client's words pass
}

func (t *talk) Asks() (hold <-chan struct{}) {
	t.Asked() // who has begun to ask waits for an answer, also if the other is slow to hear it
	t.words.Add(1)
	return t.gate.Shut()
}

func (t *talk) Asked() { t.asked.Store(t.age()) }

func (t *talk) Answered(waiting int) {
	t.answered.Store(t.age())
	t.unread.Store(waiting > 0)
}

func (t *talk) age() int64 { return max(1, int64(time.Since(t.began))) }

// silence is how long ago either side last said something, if that is known: not before the first answer.
func (t *talk) silence() (s parting.Silence, known bool) {
	last := t.answered.Load()
	if last == 0 {
		return s, false
	}
	now := time.Since(t.began)
	s.Pace = now / time.Duration(max(1, t.words.Load()))
	s.Client, s.Server = now-time.Duration(t.asked.Load()), now-time.Duration(last)
	return s, true
}

// keepAsking asks m whether it is ready as often as its clients are worth. That is on a connection of its own: a check that
// waits for /readyz sends no pings. It returns when ctx is done.
func (p *pool) keepAsking(ctx context.Context, m *member) {
	s := newSession(p.cfg, m.Address)
	defer s.close()
	m.poll.Run(ctx, func() { p.askOutOfTurn(ctx, m, s) })
}

// askOutOfTurn has m checked unless it says that it is ready. No answer within Timeout is no news: all are slow while etcd elects.
func (p *pool) askOutOfTurn(ctx context.Context, m *member, s *session) {
	if !p.locked(func(m *member) bool { return m.state == Healthy }, m) || !p.dispensable(m) {
		return // each check asks, or the answer would change nothing
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(p.cfg.Timeout))
	defer cancel()
	if _, err := s.connect(ctx); err == nil && s.read(ctx, "/readyz") {
		return
	}
	s.close()
	if ctx.Err() == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		m.doubt()
	}
}

// spoke is member.spoke for who has not the mutex.
func (p *pool) spoke(m *member) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return m.spoke()
}

// spoke is when m last said something to any of the clients that it has; zero: never. It looks at all of them.
func (m *member) spoke() (last time.Time) {
	now := time.Now()
	for l := range m.links {
		if silence, known := l.silence(); known && now.Add(-silence.Server).After(last) {
			last = now.Add(-silence.Server)
		}
	}
	return last
}

// sample yields the links to look at: some by chance, and the last on which something was asked, which
// chance would hardly find among thousands that only watch.
func (m *member) sample(yield func(*link) bool) {
	looked := 0
	for l := range m.links {
		if !yield(l) {
			return
		}
		if looked++; looked == earshot {
			break
		}
	}
	latest := m.latest.Load()
	if _, open := m.links[latest]; open && looked < len(m.links) {
		yield(latest)
	}
}

func (m *member) owes(now time.Time) bool {
	for l := range m.sample {
		if last, err := host.LastExchange(l); err == nil && unanswered(last, now.Sub(m.alive)) {
			return true
		}
	}
	return false
}

// unanswered tells whether the other side, last known to be alive so long ago,
// owes an answer. What was sent before it showed that it lives may wait: a watch
// answers when there is news. The kernel counts in ticks: what went out and came
// in within the same one may be a question after an answer.
func unanswered(last host.Exchange, alive time.Duration) bool {
	return last.Sent <= last.Received && last.Received >= owingFor && last.Sent < alive
}

// closeAll ignores errors: a connection is closed because it is of no use.
func closeAll(conns ...io.Closer) {
	for _, conn := range conns {
		if conn != nil {
			_ = conn.Close()
		}
	}
}

// unacknowledged tells whether the other machine has not even confirmed a question.
func unacknowledged(conn net.Conn) bool {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	tcp, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	last, err := host.LastExchange(raw)
	return err == nil && last.Unacknowledged
}
