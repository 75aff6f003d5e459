package endpoint

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
)

func TestWatchKeepsTime(t *testing.T) {
	const interval = 250 * time.Millisecond
	tests := map[string]struct {
		takes time.Duration // a check
		kick  time.Duration // sent at
		until time.Duration
		want  []time.Duration // starts of checks
	}{
		"interval from start to start": {
			takes: 100 * time.Millisecond, until: 600 * time.Millisecond,
			want: []time.Duration{0, 250 * time.Millisecond, 500 * time.Millisecond},
		},
		"no pause after a slow check": {
			takes: time.Second, until: 2500 * time.Millisecond,
			want: []time.Duration{0, time.Second, 2 * time.Second},
		},
		"kick does not wait": {
			kick: 20 * time.Millisecond, until: 300 * time.Millisecond,
			want: []time.Duration{0, 20 * time.Millisecond, 270 * time.Millisecond},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				var got []time.Duration
				kick := make(chan struct{}, 1)
				if tt.kick > 0 {
					time.AfterFunc(tt.kick, func() { kick <- struct{}{} })
				}
				ctx, cancel := context.WithTimeout(t.Context(), tt.until)
				defer cancel()
				watch(ctx, interval, kick, func(ctx context.Context) {
					got = append(got, time.Since(start))
					select {
					case <-ctx.Done():
					case <-time.After(tt.takes):
					}
				})
				if diff := cmp.Diff(tt.want, got); diff != "" {
					t.Errorf("checks at (-want +got):\n%s", diff)
				}
			})
		})
	}
}

// nobody waits for a processor.
func nobody() time.Duration { return 0 }

// lone is a probe of the only backend there is.
func lone(cfg Config, s *apiServer) *probe {
	p := newProbe(cfg, s.address, &pace{}, func() bool { return false })
	p.waiting = nobody
	return p
}

func TestProbeKeepsItsConnection(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	p := lone(testConfig(a, s).withDefaults(), s)
	defer p.close()
	for _, code := range []int{200, 200, 500, 200, 429, 200} {
		s.code.Store(int64(code))
		r := p.check(t.Context())
		want := unready
		if code == http.StatusOK {
			want = ready
		}
		if r.verdict != want || (r.err == nil) != (want == ready) {
			t.Fatalf("verdict for %d is %+v", code, r)
		}
	}
	if n := s.accepted.Load(); n != 1 {
		t.Errorf("six checks took %d connections, want 1", n)
	}
}

// TestLastDescriptor: the connection has taken it, and there is none to read the certificates with. That says nothing of the backend.
func TestLastDescriptor(t *testing.T) {
	a := newAuthority(t)
	mute, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = mute.Close() }()
	s := newSession(testConfig(a).withDefaults(), mute.Addr().String())
	var before syscall.Rlimit
	free, err := syscall.Open(os.DevNull, syscall.O_RDONLY, 0)
	if err := errors.Join(err, syscall.Close(free), syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before)); err != nil {
		t.Fatal(err)
	}
	limited, cancel := context.WithTimeout(t.Context(), time.Second) // if another one is closed meanwhile
	defer cancel()
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: uint64(free) + 1, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	v, why := s.open(limited)
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	if v == unready {
		t.Errorf("the backend counts as not ready: %v", why)
	}
}

// TestProbeTellsStoppingFromIll: one that stops finishes what it has begun, one that has
// lost its etcd never does.
func TestProbeTellsStoppingFromIll(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	p := lone(testConfig(a, s).withDefaults(), s)
	defer p.close()
	for body, want := range map[string]verdict{
		"[+]ping ok\n[-]etcd failed: reason withheld\n":                                               ill,
		"[+]ping ok\n[-]shutdown failed: reason withheld\n":                                           unready,
		"[-]etcd failed: reason withheld\n[-]shutdown failed: reason withheld\nreadyz check failed\n": unready,
		"who are you?": unready,
		"":             unready,
	} {
		s.body.Store(&body)
		s.code.Store(http.StatusInternalServerError)
		if r := p.check(t.Context()); r.verdict != want || !r.works.IsZero() {
			t.Errorf("%q is judged %+v, want %d", body, r, want)
		}
	}
	s.code.Store(http.StatusOK)
	if r := p.check(t.Context()); r.verdict != ready || r.works.IsZero() {
		t.Errorf("judged %+v", r)
	}
}

// A server may end an idle connection just when the next question comes.
func TestProbeSurvivesTheEndOfItsConnection(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	p := lone(testConfig(a, s).withDefaults(), s)
	defer p.close()
	for range 3 {
		if r := p.check(t.Context()); r.verdict != ready {
			t.Fatalf("verdict is %+v", r)
		}
		s.kill()
		s.start()
	}
	p.check(t.Context())
	p.conn.SetDoNotReuse() // as one is that has let a question wait for too long
	p.ready = time.Time{}
	if r := p.check(t.Context()); r.verdict != ready {
		t.Errorf("where the connection is of no more use the verdict is %+v", r)
	}
	s.kill()
	if r := p.check(t.Context()); r.verdict != refused {
		t.Errorf("verdict on a dead server is %+v", r)
	}
}

// TestProbeHeedsGoaway: a server that stops answers pings for a second more.
func TestProbeHeedsGoaway(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.ReadyInterval = cluster.Duration(time.Hour)
	p := lone(cfg, s)
	defer p.close()
	if r := p.check(t.Context()); r.verdict != ready {
		t.Fatalf("verdict is %+v", r)
	}
	go func() { _ = s.current().Shutdown(t.Context()) }()
	eventually(t, "it is told to go", func() bool { return !p.conn.CanTakeNewRequest() })
	if r := p.check(t.Context()); r.verdict != refused {
		t.Errorf("verdict on a server that stops is %+v", r)
	}
}

// The whole question is asked once in ReadyInterval; in between a server only
// has to answer, and one that does not is asked the whole question next.
func TestProbeAsksForReadinessOnceInAWhile(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.ReadyInterval = cluster.Duration(time.Hour)
	cfg.Timeout = cluster.Duration(100 * time.Millisecond)
	p := lone(cfg, s)
	defer p.close()
	eventually(t, "it is ready", func() bool { return p.check(t.Context()).verdict == ready })
	asked := s.checks.Load()
	s.code.Store(http.StatusInternalServerError)
	eventually(t, "it answers", func() bool { return p.check(t.Context()).verdict == ready })
	if n := s.checks.Load(); n != asked {
		t.Errorf("readiness was asked for %d times more within its interval", n-asked)
	}
	// A process that stood still itself does not judge, and asks on a new connection.
	eventually(t, "a frozen server is lost", func() bool {
		s.thaw()
		s.code.Store(http.StatusOK)
		if p.check(t.Context()).verdict != ready {
			return false
		}
		s.freeze()
		return p.check(t.Context()).verdict == lost
	})
	s.code.Store(http.StatusInternalServerError)
	s.thaw()
	eventually(t, "it answers the whole question", func() bool { return p.check(t.Context()).verdict == unready })
}

// TestProbeTellsSlowFromSilent: without a leader of etcd API servers live, and say nothing of
// whether they are ready.
func TestProbeTellsSlowFromSilent(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(100 * time.Millisecond)
	p := lone(cfg, s)
	defer p.close()
	eventually(t, "it is ready", func() bool { return p.check(t.Context()).verdict == ready })
	s.mute.Store(true)
	for range 3 {
		if r := p.check(t.Context()); r.verdict != slow || r.err == nil {
			t.Errorf("judged %+v", r)
		}
	}
	eventually(t, "frozen it is lost", func() bool { // see TestProbeAsksForReadinessOnceInAWhile
		s.thaw()
		s.mute.Store(false)
		if p.check(t.Context()).verdict != ready {
			return false
		}
		s.freeze()
		return p.check(t.Context()).verdict == lost
	})
	s.thaw()
	eventually(t, "it is ready again", func() bool { return p.check(t.Context()).verdict == ready })
	for err, want := range map[error]verdict{syscall.EADDRNOTAVAIL: unasked, syscall.EMFILE: unasked, syscall.ECONNREFUSED: refused, syscall.EHOSTUNREACH: silent} {
		if got := classify(&net.OpError{Op: "dial", Err: err}); got != want {
			t.Errorf("%v is judged %d, want %d", err, got, want)
		}
	}
}

func TestProbeGivesUpOnFrozenServer(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(100 * time.Millisecond)
	p := lone(cfg, s)
	defer p.close()
	gives := func(v verdict, text string) bool {
		r := p.check(t.Context())
		return r.verdict == v && r.err != nil && strings.HasPrefix(r.err.Error(), text) && p.conn == nil
	}
	eventually(t, "it is lost on the connection that it has", func() bool { // see TestProbeAsksForReadinessOnceInAWhile
		s.thaw()
		if p.check(t.Context()).verdict != ready {
			return false
		}
		s.freeze()
		return gives(lost, "no answer to a ping within ") // the longer the later it was thawed the last time
	})
	eventually(t, "it never shakes hands on a new one", func() bool { return gives(silent, "no answer within 100ms") })
	s.thaw()
	eventually(t, "it answers again", func() bool { return p.check(t.Context()).verdict == ready })
}

// A frozen server is given up sooner where its clients have somewhere to go, and
// as soon as its own slowness of late allows.
func TestProbeHurriesWhereItMay(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(3 * time.Second)
	for _, tt := range []struct {
		hurried bool
		slowest time.Duration
		unheard bool // by its machine's kernel
		want    string
	}{
		{false, 0, false, "within 3s"},
		{true, 0, false, "within 150ms"},
		{true, 150 * time.Millisecond, false, "within 450ms"},
		{true, 0, true, "within 400ms"},
		{true, time.Second, true, "within 400ms"},
	} {
		seen := &pace{}
		seen.note(tt.slowest, time.Now())
		p := newProbe(cfg, s.address, seen, func() bool { return tt.hurried })
		p.waiting, p.unheard = nobody, func(net.Conn) bool { return tt.unheard }
		eventually(t, "it answers", func() bool { return p.check(t.Context()).verdict == ready })
		s.freeze()
		if r := p.check(t.Context()); r.verdict != lost || p.away.Load() != tt.unheard || !strings.HasSuffix(r.err.Error(), tt.want) {
			t.Errorf("%+v: result is %+v", tt, r)
		}
		s.thaw()
		p.close()
	}
}

// While all processors are taken a server is given up as late as it can be.
func TestProbeBearsABusyMachine(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(300 * time.Millisecond)
	p := newProbe(cfg, s.address, &pace{}, func() bool { return true })
	defer p.close()
	begun := time.Now()
	p.waiting = func() time.Duration { return time.Since(begun) }
	eventually(t, "it is lost after three times its patience", func() bool {
		s.thaw()
		if p.check(t.Context()).verdict != ready {
			return false
		}
		s.freeze()
		r := p.check(t.Context())
		return r.verdict == lost && strings.HasSuffix(r.err.Error(), "within 900ms")
	})
	s.thaw()
}

// TestPingUnderPressure: for how long one is waited for, by the share of time in which processes wait for a processor.
func TestPingUnderPressure(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		percent       int64
		slowest, want time.Duration
		away          bool
	}{
		{percent: 70, want: 150 * ms},
		{percent: 82, want: 600 * ms},
		{percent: 82, slowest: 300 * ms, want: 900 * ms},
		{percent: 82, away: true, want: 400 * ms},
		{percent: 95, want: 3000 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, begun := newProbe(Config{}.withDefaults(), "", &pace{}, func() bool { return true }), time.Now()
			p.pace.note(c.slowest, begun)
			p.waiting = func() time.Duration { return time.Duration(int64(time.Since(begun)) * c.percent / 100) }
			p.unheard = func(net.Conn) bool { return c.away }
			if _, late, _ := p.hear(nil, func() {}); !late || time.Since(begun) != c.want {
				t.Errorf("%+v: it is given up after %v", c, time.Since(begun))
			}
		})
	}
}

// What is answered too late is learnt from.
func TestProbeLearnsFromLateAnswers(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(20 * time.Second)
	seen := &pace{}
	p := newProbe(cfg, s.address, seen, func() bool { return true })
	p.waiting = nobody // with all processors taken it would wait for as long as the ping lasts
	defer p.close()
	eventually(t, "it answers", func() bool { return p.check(t.Context()).verdict == ready })
	s.freeze()
	ctx, end := context.WithCancel(t.Context()) // that of a check of the own machine's server ends with it
	r := p.check(ctx)
	if end(); r.verdict != lost {
		t.Fatalf("result is %+v", r)
	}
	s.thaw()
	eventually(t, "the answer counts", func() bool { return seen.limit(time.Now(), time.Hour) >= 3*leastLimit })
}

func TestAwait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := make(chan error, 1)
		start := time.Now()
		if late, _ := await(answer, time.Second); !late || time.Since(start) != time.Second {
			t.Errorf("late is %v after %v", late, time.Since(start))
		}
		answer <- nil
		if late, err := await(answer, time.Second); late || err != nil {
			t.Errorf("late is %v, error %v", late, err)
		}
	})
}

func TestProbeEndsWithItsContext(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	s.freeze()
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = 1 << 62
	p := lone(cfg, s)
	ctx, cancel := context.WithCancel(t.Context())
	var ended atomic.Bool
	go func() {
		p.check(ctx)
		ended.Store(true)
	}()
	eventually(t, "the server sees the check", func() bool { return s.accepted.Load() > 0 })
	cancel()
	eventually(t, "the check ends", ended.Load)
}

func TestFailures(t *testing.T) {
	tests := map[string]string{
		"":                                "",
		"ok":                              "",
		"[+]a ok":                         "",
		"[-]etcd failed: reason withheld": " (failed: etcd)",
		"[+]ping ok\n[-]etcd failed: x\n[-]log failed\nreadyz": " (failed: etcd, log)",
		"[-]":         " (failed: )",
		"x [-]etcd\n": "",
	}
	for body, want := range tests {
		if got := inBrackets(failures([]byte(body))); got != want {
			t.Errorf("failures(%q) is %q, want %q", body, got, want)
		}
	}
}

// TestAwaitEnds, in real time: no timer is so exact that it is less than a quarter of a nanosecond late.
func TestAwaitEnds(t *testing.T) {
	answer := make(chan error, 1)
	defer time.AfterFunc(10*time.Second, func() { answer <- nil }).Stop()
	if late, _ := await(answer, time.Nanosecond); !late {
		t.Error("it waits for as long as the answer takes")
	}
}

// TestProbeShowsItsNewCertificate: an API server judges the one of the handshake anew at each request, and some day it has ended.
func TestProbeShowsItsNewCertificate(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	probe := lone(testConfig(a, s).withDefaults(), s)
	defer probe.close()
	s.code.Store(http.StatusUnauthorized)
	probe.check(t.Context())
	for i, age := range []time.Duration{-time.Hour, time.Hour} {
		probe.opened = time.Now().Add(-age)
		probe.check(t.Context())
		probe.check(t.Context())
		if got := int(s.accepted.Load()); got != i+1 {
			t.Errorf("refused on a connection that is %v old, it has made %d in all", age, got)
		}
	}
}
