package endpoint

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/net/http2"

	"kuorum/internal/host"
	"kuorum/internal/relay"
)

// maxAnswer is more than any readyz answer; what is longer is cut.
const maxAnswer = 64 << 10

// session is an HTTP/2 connection with one backend that is kept between questions: a TLS handshake
// costs both sides a hundred times what a question costs.
type session struct {
	cfg     Config
	address string
	raw     net.Conn          // nil when there is none
	conn    *http2.ClientConn //nolint:staticcheck // net/http's own has no Ping
	opened  time.Time         // when conn was
	stale   atomic.Bool       // its certificate is refused; conn's own SetDoNotReuse races with CanTakeNewRequest
	// away tells that not even the backend's kernel answers. It is known long before a
	// check has ended that takes a slow backend into account.
	away *atomic.Bool
}

func newSession(cfg Config, address string) *session {
	return &session{cfg: cfg, address: address, away: new(atomic.Bool)}
}

// usable tells whether conn, which must be there, is good for another question.
func (s *session) usable() bool { return !s.stale.Load() && s.conn.CanTakeNewRequest() }

// connect sees to it that the next question can be asked.
func (s *session) connect(ctx context.Context) (verdict, error) {
	if s.conn != nil && !s.usable() { // the backend ends it, refuses its certificate, or has let a question wait for too long
		s.close()
	}
	if s.conn != nil {
		return ready, nil
	}
	return s.open(ctx)
}

func (s *session) open(ctx context.Context) (verdict, error) {
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", s.address)
	if err != nil {
		v := classify(err)
		if !errors.Is(err, context.Canceled) { // who gives up learns nothing of the machine
			s.away.Store(v == silent)
		}
		return v, err
	}
	s.away.Store(false)
	cfg, err := s.cfg.clientTLS()
	if err != nil {
		closeAll(raw)
		if relay.Shortage(err) {
			return unasked, err
		}
		return unready, err
	}
	cfg.NextProtos = []string{http2.NextProtoTLS}
	secured := tls.Client(raw, cfg)
	if err := secured.HandshakeContext(ctx); err != nil {
		closeAll(raw)
		return classify(err), err
	}
	conn, err := (&http2.Transport{}).NewClientConn(secured) //nolint:staticcheck // as above
	if err != nil {
		closeAll(raw)
		return classify(err), err
	}
	s.raw, s.conn, s.opened = secured, conn, time.Now()
	s.stale.Store(false)
	return ready, nil
}

func (s *session) close() {
	closeAll(s.raw)
	s.raw, s.conn = nil, nil
}

// Every cluster has the namespace "default". An API server reads it from its etcd, when that has a leader, while
// what it says of itself may be a second old; or from its watch cache, which is the same work but for etcd.
const (
	fromEtcd  = "/api/v1/namespaces/default"
	fromCache = fromEtcd + "?resourceVersion=0"
)

// read tells whether the backend has done as it was asked, on the connection that is there; several may read at a time.
// Where nobody has given this process the right to (a cluster of an older version), each seems to.
func (s *session) read(ctx context.Context, path string) bool {
	resp, err := s.get(ctx, path)
	if err != nil {
		return false
	}
	defer func() { _ = resp.Body.Close() }()
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, maxAnswer)) // else the stream is reset
	return resp.StatusCode < http.StatusInternalServerError && resp.StatusCode != http.StatusTooManyRequests
}

func (s *session) get(ctx context.Context, path string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+s.cfg.ServerName+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("User-Agent", "kuorum-endpoint")
	resp, err := s.conn.RoundTrip(req)
	// The certificate of the handshake may have ended, and a new one be on disk. If none is, not each question costs a handshake.
	if err == nil && resp.StatusCode == http.StatusUnauthorized && time.Since(s.opened) > slowness*time.Duration(s.cfg.Timeout) {
		s.stale.Store(true)
	}
	return resp, err
}

// probe asks one backend whether it is ready. Each check begins with an HTTP/2 PING (RFC 9113, 6.7),
// which a frozen backend does not answer and which costs an API server nearly
// nothing: a request passes all of its filters. One that said it is ready is
// asked that again after ReadyInterval only, or after a GOAWAY: one that stops answers pings for a second more.
type probe struct {
	*session
	// pace is shared by all probes of a pool.
	pace *pace
	// hurried tells whether clients would be better off elsewhere. Where they
	// would not, a backend may be as slow as Timeout.
	hurried func() bool
	// ready is when the backend last said that it is; zero after any other
	// answer, so that the next question is the whole one.
	ready time.Time
	// waiting is host.Waiting: what is slow while all processors are taken is not dead. The
	// backend may be on this machine, or in a lab share its processors.
	waiting func() time.Duration
	// unheard is unacknowledged, but for tests.
	unheard func(net.Conn) bool
	// spoke is when the backend last said something to a client. One that has more to do than it can
	// lets a ping wait behind all of that, and a frozen one says nothing to anybody.
	spoke func() time.Time
	// shown is when the present check came to ask for readiness, after a ping or a handshake; zero: it has not.
	shown time.Time
}

func newProbe(cfg Config, address string, pace *pace, hurried func() bool) *probe {
	return &probe{
		session: newSession(cfg, address), pace: pace, hurried: hurried,
		waiting: host.Waiting, unheard: unacknowledged, spoke: func() time.Time { return time.Time{} },
	}
}

// check takes at most five times the configured timeout. It is not safe for
// concurrent use.
func (p *probe) check(ctx context.Context) result {
	start := time.Now()
	p.shown = time.Time{}
	v, err := p.judge(ctx)
	if v != ready {
		p.ready = time.Time{}
	}
	r := result{verdict: v, err: err, begun: start, latency: time.Since(start), works: p.ready}
	gone := v == lost && p.away.Load() // what slow clients still read was sent before
	if sign := cmp.Or(p.shown, time.Now()).Sub(start); sign >= leastLimit && !gone {
		r.strained = p.earned(start) > sign
	}
	if r.strained && (v == lost || v == silent) {
		r.verdict = slow
	}
	return r
}

// earned is how long the backend may take for an answer that it owes since then: its last word to a client
// counts as one that took so long.
func (p *probe) earned(since time.Time) time.Duration {
	if spoke := p.spoke(); spoke.After(since) {
		return slowness * spoke.Sub(since)
	}
	return 0
}

func (p *probe) judge(ctx context.Context) (verdict, error) {
	if p.conn != nil {
		switch err := p.ping(ctx); {
		case errors.Is(err, errLate):
			return lost, err
		case err != nil:
			// Servers may end an idle connection at any time: ask on a new one.
			p.close()
		case time.Since(p.ready) < time.Duration(p.cfg.ReadyInterval) && p.usable():
			return ready, nil
		}
	}
	timeout := time.Duration(p.cfg.Timeout)
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	v, err := p.ask(limited)
	if (v == silent || v == slow) && errors.Is(limited.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("no answer within %s", timeout)
	}
	return v, err
}

// errLate says that a backend owes the answer to a ping for too long.
var errLate = errors.New("no answer to a ping")

// ping asks for a sign of life. What comes later than hear bears is waited for all the
// same, to learn from it, so the connection is given up then.
func (p *probe) ping(ctx context.Context) error {
	most := slowness * time.Duration(p.cfg.Timeout)
	asking, cancel := context.WithTimeout(context.WithoutCancel(ctx), most)
	defer context.AfterFunc(ctx, cancel)() // a late answer outlives its check
	conn, raw, start := p.conn, p.raw, time.Now()
	answer := make(chan error, 1)
	var cut atomic.Bool
	go func() {
		defer cancel()
		err := conn.Ping(asking)
		// What took longer was stopped, with this process or alone: nobody is that
		// slow. A cable that was out for a moment says nothing of the backend's pace.
		if took := time.Since(start); err == nil && took <= most && !cut.Load() {
			p.pace.note(took, time.Now())
		}
		answer <- err
	}()
	defer time.AfterFunc(resending, func() { p.away.Store(p.unheard(raw)) }).Stop()
	spent, late, err := p.hear(answer, func() { cut.Store(true) })
	switch {
	case late:
		p.away.CompareAndSwap(true, p.unheard(raw)) // its kernel may have answered since
		go func() {
			<-asking.Done() // the answer may come still, and is learnt from
			closeAll(raw)
		}()
		p.raw, p.conn = nil, nil
	case err == nil:
		p.away.Store(false)
		return nil
	case !errors.Is(asking.Err(), context.DeadlineExceeded):
		return err
	default:
		p.close()
		if time.Since(start) > most+most/4 {
			return errors.New("this process stood still") // and the answer may have been there
		}
		spent = most
	}
	return fmt.Errorf("%w within %s", errLate, spent)
}

// hear waits for the answer to a ping, and tells for how long it did: as pace has it, and longer
// where it answers clients, or this process or others here had to wait for a processor. Kernels do not wait for one. Where
// not even the other kernel confirms the ping, nor when it is sent again, the machine is away however
// slow everybody is; lost is called when a packet seems to be.
func (p *probe) hear(answer <-chan error, lost func()) (spent time.Duration, late bool, err error) {
	raw, start := p.raw, moment{time.Now(), p.waiting()}
	most := slowness * time.Duration(p.cfg.Timeout)
	limit := p.pace.limit(start.at, most) // more than Timeout where API servers have been that slow, for want of a processor
	spent = min(limit, leastLimit)
	if !p.hurried() {
		limit = max(limit, time.Duration(p.cfg.Timeout))
		spent = limit
	}
	late, err = await(answer, spent)
	if late && spent < most && p.unheard(raw) {
		lost()
		spent += resending
		late, err = await(answer, resending)
	}
	for late && !p.unheard(raw) {
		switch now := (moment{time.Now(), p.waiting()}); {
		case spent >= limit && start.crowded(now, taken):
			limit = min(2*spent, most)
		case start.crowded(now, scarce):
			limit = max(limit, min(scarceLimit, most))
		}
		if limit = max(limit, min(p.earned(start.at), most)); spent >= limit {
			break
		}
		late, err = await(answer, limit-spent)
		spent = limit
	}
	return spent, late, err
}

// resending is longer than Linux takes to send a lost packet again, 200 ms at least:
// one that is lost is no reason to end all connections.
const resending = 250 * time.Millisecond

// timerJitter is how late a timer may be on a machine that has time to spare.
const timerJitter = 10 * time.Millisecond

// await waits for an answer no longer than limit. If it is woken late this
// process is short of processor time, and the answer may be here, unread: then it
// waits once more.
func await(answer <-chan error, limit time.Duration) (late bool, err error) {
	for {
		begun := time.Now()
		select {
		case err := <-answer:
			return false, err
		case <-time.After(limit):
		}
		if time.Since(begun) <= limit+max(limit/4, timerJitter) {
			return true, nil
		}
	}
}

// ask leaves the connection open only if the next question can use it.
func (p *probe) ask(ctx context.Context) (verdict, error) {
	if v, err := p.connect(ctx); err != nil {
		return v, err
	}
	p.shown = time.Now()
	v, err := p.exchange(ctx)
	if v == silent {
		p.close()
	}
	return v, err
}

func (p *probe) exchange(ctx context.Context) (verdict, error) {
	resp, err := p.get(ctx, "/readyz")
	var body []byte
	if err == nil {
		defer func() { _ = resp.Body.Close() }()
		body, err = io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return slow, err // it has answered a ping, or a handshake, a moment ago
	}
	if err != nil {
		return classify(err), err
	}
	if resp.StatusCode == http.StatusOK {
		p.ready = time.Now()
		return ready, nil
	}
	failed := failures(body)
	err = fmt.Errorf("/readyz says %s%s", resp.Status, inBrackets(failed))
	if len(failed) > 0 && !slices.Contains(failed, "shutdown") {
		return ill, err
	}
	return unready, err
}

// classify judges a failed check. An answer that is merely not trusted is no
// silence: with a wrong certificate the check says nothing about the server.
func classify(err error) verdict {
	if relay.Shortage(err) {
		return unasked
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return refused
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return unready
	}
	// An alert of the peer, such as "bad certificate".
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return unready
	}
	return silent
}

// failures names the parts that readyz reports as failed, in lines such as
// "[-]etcd failed: reason withheld".
func failures(body []byte) (names []string) {
	for line := range bytes.Lines(body) {
		rest, ok := bytes.CutPrefix(line, []byte("[-]"))
		if !ok {
			continue
		}
		name, _, _ := strings.Cut(string(rest), " ")
		names = append(names, strings.TrimSpace(name))
	}
	return names
}

func inBrackets(failed []string) string {
	if len(failed) == 0 {
		return ""
	}
	return " (failed: " + strings.Join(failed, ", ") + ")"
}
