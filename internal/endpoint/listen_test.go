package endpoint

import (
	"context"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/pause"
)

func TestPace(t *testing.T) {
	const ms = time.Millisecond
	type answer struct{ at, took time.Duration }
	tests := map[string]struct {
		answers []answer
		at      time.Duration
		want    time.Duration
	}{
		"nothing seen":            {nil, 0, leastLimit},
		"quick":                   {[]answer{{0, ms}, {1, 2 * ms}}, time.Second, leastLimit},
		"the slowest counts":      {[]answer{{0, 100 * ms}, {1, 90 * ms}}, time.Second, 300 * ms},
		"no longer than the most": {[]answer{{0, 800 * ms}}, time.Second, time.Second},
		"still after a period":    {[]answer{{0, 100 * ms}, {lately, ms}}, lately + time.Second, 300 * ms},
		"not for ever":            {[]answer{{0, 100 * ms}, {lately, ms}}, 2*lately + time.Second, leastLimit},
		"nothing for long":        {[]answer{{0, 100 * ms}}, time.Hour, leastLimit},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var p pace
			start := time.Now()
			for _, a := range tt.answers {
				p.note(a.took, start.Add(a.at))
			}
			if got := p.limit(start.Add(tt.at), time.Second); got != tt.want {
				t.Errorf("limit is %v, want %v", got, tt.want)
			}
		})
	}
}

func TestUnanswered(t *testing.T) {
	const ms = time.Millisecond
	tests := map[string]struct {
		sent, received, alive time.Duration
		want                  bool
	}{
		"speaks, and hears nothing":         {5 * ms, 50 * ms, time.Second, true},
		"waits, but not for long":           {5 * ms, 30 * ms, time.Second, false},
		"has its answer":                    {60 * ms, 50 * ms, time.Second, false},
		"both in the same tick":             {50 * ms, 50 * ms, time.Second, true},
		"a watch, quiet since it was alive": {700 * ms, 900 * ms, 400 * ms, false},
		"nothing said for an hour":          {time.Hour, time.Hour, time.Second, false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			if got := unanswered(host.Exchange{Sent: tt.sent, Received: tt.received}, tt.alive); got != tt.want {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

// conduct is how a backend is so long after a client has asked something.
type conduct func(time.Duration) verdict

// No verdicts of a check: the backend answers pings, and has not said yet whether it is ready.
const (
	hanging = verdict(-1) // it reads from its cache, and not from etcd
	starved = verdict(-2) // it gets no processor for either
	swamped = verdict(-3) // it reads from its cache, when it gets to that
)

func until(d time.Duration, before, then verdict) conduct {
	return func(now time.Duration) verdict {
		if now < d {
			return before
		}
		return then
	}
}

func always(v verdict) conduct { return until(0, v, v) }

// hang is what happens to a client of the first of two backends.
type hang struct {
	first, second conduct
	young         bool // the first has just become healthy
	leaving       bool // it is about to stop
	answers       bool // the client has its answer
	crowded       bool // all processors of the balancer's machine are taken
}

// TestHangingServerIsLeft: a server whose etcd hangs, for a disk that does, answers pings. Its clients are sent to
// another that has shown that it works, after a second unless it says itself that it is ill, and not while it is no better.
func TestHangingServerIsLeft(t *testing.T) {
	const ms = time.Millisecond
	tests := map[string]struct {
		hang
		want time.Duration // zero: the client stays
	}{
		"it says nothing":                   {hang{first: always(hanging), second: always(ready)}, hangingFor + time.Second},
		"it says that it is ill":            {hang{first: always(ill), second: always(ready)}, leastHang},
		"and nobody waits":                  {hang{first: always(ill), second: always(ready), answers: true}, leastHang},
		"after an election":                 {hang{first: always(hanging), second: until(400*ms, hanging, ready)}, 400*ms + time.Second},
		"the balancer's machine is busy":    {hang{first: always(hanging), second: always(ready), crowded: true}, hangingFor + time.Second},
		"and it says that it is ill":        {hang{first: always(ill), second: always(ready), crowded: true}, leastHang},
		"it has no processor at first":      {hang{first: until(500*ms, starved, hanging), second: always(ready)}, 500*ms + time.Second - cachePause},
		"it has no processor":               {hang: hang{first: always(starved), second: always(ready)}},
		"it has too much to do":             {hang: hang{first: always(swamped), second: always(ready)}},
		"it works, and takes long":          {hang: hang{first: always(ready), second: always(ready)}},
		"it works, a bit later":             {hang: hang{first: until(300*ms, hanging, ready), second: always(ready)}},
		"its disk stalls for a moment":      {hang: hang{first: until(900*ms, hanging, ready), second: always(ready)}},
		"it stops":                          {hang: hang{first: always(unready), second: always(ready)}},
		"it is about to stop":               {hang: hang{first: always(hanging), second: always(ready), leaving: true}},
		"it has just started":               {hang: hang{first: always(hanging), second: always(ready), young: true}},
		"the other hangs as well":           {hang: hang{first: always(hanging), second: always(hanging)}},
		"the other is ill as well":          {hang: hang{first: always(hanging), second: always(ill)}},
		"all hang, one recovers first":      {hang: hang{first: until(700*ms, hanging, ready), second: until(600*ms, hanging, ready)}},
		"one of them says so, both recover": {hang: hang{first: until(650*ms, ill, ready), second: until(600*ms, hanging, ready)}},
		"all are ill, one recovers":         {hang: hang{first: always(ill), second: until(500*ms, ill, ready)}},
		"nobody waits":                      {hang: hang{first: always(hanging), second: always(ready), answers: true}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := twoThatWork(t.Context())
				if cut := tt.play(t, p, time.Second+tt.want); cut < tt.want || cut > tt.want+3*listenInterval || tt.want == 0 && cut > 0 {
					t.Errorf("cut after %v, want %v", cut, tt.want)
				}
			})
		})
	}
}

// A disk that has been slow may be so again. One that stood still, or a server without a processor, makes nobody wait longer the next time.
func TestWhatIsLearntFromAHang(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		before conduct
		more   time.Duration
	}{
		"a slow disk":           {until(600*ms, hanging, ready), 400 * ms},
		"one that stood still":  {until(1900*ms, hanging, ready), 0},
		"no processor for long": {until(900*ms, starved, ready), 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := twoThatWork(t.Context())
				hang{first: tt.before, second: always(ready)}.play(t, p, 3*time.Second)
				p.members[0].unsteady = time.Time{}
				want := leastHang + tt.more
				if cut := (hang{first: always(ill), second: always(ready)}).play(t, p, 2*time.Second); cut < want || cut > want+4*listenInterval {
					t.Errorf("cut after %v, want %v", cut, want)
				}
			})
		})
	}
}

// It gets no new clients even before it loses those that it has. Who was sent away must not come back to it, for all that it has the
// fewest connections now, and the other has stumbled.
func TestHangingServerGetsNoClients(t *testing.T) {
	for _, length := range []time.Duration{time.Second / 2, 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			p := twoThatWork(t.Context())
			hang{first: always(hanging), second: always(ready)}.play(t, p, length)
			p.members[1].unsteady = time.Now().Add(unsteadyFor)
			for range 2 {
				if m, _ := p.acquire(nil); m != p.members[1] {
					t.Errorf("after %v a client is led to %s", length, m.Name)
				}
			}
		})
	}
}

func twoThatWork(ctx context.Context) *pool {
	p := fakePool(2)
	for _, m := range p.members {
		p.record(ctx, m, judged(ready))
	}
	return p
}

// play goes on for that long, and tells after what time the client lost its connection; zero if it did not.
func (h hang) play(t *testing.T, p *pool, length time.Duration) (cut time.Duration) {
	t.Helper()
	ctx, start := t.Context(), time.Now()
	if h.crowded {
		p.waiting = func() time.Duration { return time.Since(start) }
	}
	m, standing := p.acquire(p.members[1:])
	l, err := p.settle(standing, m, &deadWire{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer closeAll(l)
	if !h.young {
		pause.For(ctx, busyFor)
	}
	if h.leaving {
		m.leaving = time.Now().Add(leavingFor)
	}
	l.Answered(0)
	pause.For(ctx, time.Millisecond)
	begun := time.Now()
	l.Asked()
	if h.answers {
		pause.For(ctx, time.Millisecond)
		l.Answered(0)
	}
	for time.Since(begun) < length {
		pause.For(ctx, listenInterval)
		now := time.Now()
		if p.tell(ctx, p.stuck(now)); cut == 0 && p.connections()[0] == 0 {
			cut = time.Since(begun)
		}
		p.owing(now)
		pause.For(ctx, time.Millisecond)
		for i, does := range []conduct{h.first, h.second} {
			p.answer(ctx, p.members[i], does(time.Since(begun)))
		}
	}
	return cut
}

// answer does what a check and a trial do.
func (p *pool) answer(ctx context.Context, m *member, v verdict) {
	if v >= 0 {
		p.record(ctx, m, judged(v))
	}
	switch {
	case !p.locked(p.owesWork, m):
	case v == ready:
		p.noteWork(m, time.Now())
	case v == swamped:
		p.noteCached(m, promptly)
	case v != starved:
		p.noteCached(m, time.Millisecond)
	}
}

// onTrial is an API server, a pool of which it is the only member, and a session with it that ends with the test.
func onTrial(t *testing.T, timeout time.Duration) (*apiServer, *pool, *session) {
	t.Helper()
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(timeout)
	session := newSession(cfg, s.address)
	t.Cleanup(session.close)
	return s, newPool(cfg, 0, slog.New(slog.DiscardHandler)), session
}

func TestTrialTellsEtcdFromProcessors(t *testing.T) {
	s, p, session := onTrial(t, 4*cachePause)
	m := p.members[0]
	eventually(t, "it works", func() bool { return p.try(t.Context(), m, session) })
	m.idle = true // so it is behind
	s.starved.Store(true)
	if p.try(t.Context(), m, session) || m.late != 0 {
		t.Errorf("one that answers nothing works, or is late by %v", m.late)
	}
	s.leaderless.Store(true)
	eventually(t, "without a leader it is late, busy as it is", func() bool { return !p.try(t.Context(), m, session) && m.late == p.latest() })
	m.late = 0
	s.leaderless.Store(false)
	s.starved.Store(false)
	s.mute.Store(true)
	eventually(t, "it is late", func() bool { return !p.try(t.Context(), m, session) && m.late > 0 })
	s.mute.Store(false)
	eventually(t, "it works again", func() bool { return p.try(t.Context(), m, session) })
	if m.idle || m.late != 0 {
		t.Errorf("one that works is idle (%t), or late by %v", m.idle, m.late)
	}
}

func TestTrialBeginsAnewAfterGoaway(t *testing.T) {
	s, p, session := onTrial(t, 5*time.Second)
	m := p.members[0]
	m.idle = true
	s.mute.Store(true)
	s.goaway.Store(true)
	if p.try(t.Context(), m, session) || len(m.press) == 0 {
		t.Error("it is not tried again")
	}
}

// TestTrialShowsItsNewCertificate: one goroutine of a trial gives the connection up, and another looks at it. `make race` sees how.
func TestTrialShowsItsNewCertificate(t *testing.T) {
	s, p, session := onTrial(t, 5*time.Second)
	m := p.members[0]
	p.try(t.Context(), m, session)
	session.opened = time.Now().Add(-time.Hour)
	s.code.Store(http.StatusUnauthorized)
	for range 3 {
		p.try(t.Context(), m, session)
	}
	if got := s.accepted.Load(); got != 2 {
		t.Errorf("refused on an old connection, it has made %d in all", got)
	}
}

// TestOneWhoWaitsIsFoundAmongMany that only watch.
func TestOneWhoWaitsIsFoundAmongMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := withClient(t, 1)
		for range 5000 {
			if _, err := p.connect(t.Context(), accept); err != nil {
				t.Fatal(err)
			}
		}
		l.Answered(0)
		pause.For(t.Context(), time.Second)
		l.Asks()
		pause.For(t.Context(), hangingFor)
		if !p.members[0].hangs(time.Now()) {
			t.Error("the first look has missed it")
		}
	})
}
