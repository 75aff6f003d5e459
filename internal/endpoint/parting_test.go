package endpoint

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sync/errgroup"

	"kuorum/internal/parting"
	"kuorum/internal/pause"
)

// keepsAsking has a client ask for that long, and get an answer to something 2 ms after each question.
func keepsAsking(ctx context.Context, l *link, length time.Duration) {
	// every shares no factor with partAgain, which would look at the same moment of it each time.
	const every = 7 * time.Millisecond
	for end := time.Now().Add(length); ctx.Err() == nil && time.Now().Before(end); pause.For(ctx, every-2*time.Millisecond) {
		l.words.Add(1)
		l.Asked()
		pause.For(ctx, 2*time.Millisecond)
		l.Answered(0)
	}
}

// TestPartsInPauses: a client that waits for an answer keeps its connection until it has
// that, one that has an answer loses it, and one that asks all the time is waited for.
func TestPartsInPauses(t *testing.T) {
	const usual, patient = parting.Usual, parting.Patient
	tests := map[string]struct {
		talk        func(ctx context.Context, l *link)
		atLeast, at time.Duration // when it is over
		left        int
	}{
		"silent for long":     {func(context.Context, *link) {}, 0, partAgain, 0},
		"never answered":      {func(_ context.Context, l *link) { l.answered.Store(0) }, usual, usual + partAgain, 1},
		"answered last":       {func(_ context.Context, l *link) { l.Asked(); l.Answered(0) }, 500 * time.Millisecond, time.Second, 0},
		"waits for an answer": {func(_ context.Context, l *link) { l.Asked() }, usual, usual + partAgain, 1},
		"gets its answer after a second": {func(ctx context.Context, l *link) {
			l.Asked()
			pause.For(ctx, time.Second)
			l.Answered(0)
		}, time.Second, 2 * time.Second, 0},
		"asks often, until it is told to go": {func(ctx context.Context, l *link) { keepsAsking(ctx, l, 8*time.Second) }, 8 * time.Second, 8200 * time.Millisecond, 0},
		"asks often, and is not heard for a moment": {func(ctx context.Context, l *link) {
			keepsAsking(ctx, l, 4*time.Second)
			l.Asked()
			pause.For(ctx, 500*time.Millisecond)
			keepsAsking(ctx, l, time.Second)
		}, 5500 * time.Millisecond, 5700 * time.Millisecond, 0},
		"has always asked often, and may ask no more for a moment": {func(ctx context.Context, l *link) {
			l.words.Store(6000)
			keepsAsking(ctx, l, 4*time.Second)
			pause.For(ctx, 500*time.Millisecond)
			keepsAsking(ctx, l, time.Second)
		}, 6400 * time.Millisecond, 6600 * time.Millisecond, 0},
		"asks, and is never answered again": {func(ctx context.Context, l *link) {
			for l.Asked(); pause.For(ctx, 7*time.Millisecond); {
				l.Asked()
			}
		}, patient, patient + partAgain, 1},
		"has yet to read its answer": {func(ctx context.Context, l *link) {
			l.Answered(1)
			defer l.unread.Store(false)
			pause.For(ctx, time.Hour)
		}, usual, usual + partAgain, 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := fakePool(1)
				l, err := p.connect(t.Context(), accept)
				if err != nil {
					t.Fatal(err)
				}
				pause.For(t.Context(), time.Minute)
				l.answered.Store(1) // a minute ago
				ctx, cancel := context.WithCancel(t.Context())
				var talking sync.WaitGroup
				talking.Go(func() { tt.talk(ctx, l) })
				synctest.Wait()
				begun := time.Now()
				p.part(t.Context(), everyMember, 0, parting.Left.Over)
				if left := p.connections()[0]; left != tt.left {
					t.Errorf("%d connections are left", left)
				}
				if took := time.Since(begun); took < tt.atLeast || took > tt.at {
					t.Errorf("over after %v, want %v to %v", took, tt.atLeast, tt.at)
				}
				cancel()
				talking.Wait()
				closeAll(l)
			})
		})
	}
}

// TestPartsFromWhoIsNeverToldToGo: a client of HTTP/1.1 gets no GOAWAY. A balancer that stops closes its
// connection in the end, between an answer and the next question.
func TestPartsFromWhoIsNeverToldToGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(1)
		conn, err := p.connect(t.Context(), accept)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		var talking sync.WaitGroup
		defer talking.Wait()
		defer cancel()
		talking.Go(func() { keepsAsking(ctx, conn, time.Hour) })
		pause.For(ctx, time.Second)
		begun := time.Now()
		p.partAll(ctx, func() {})
		if took, left := time.Since(begun), p.connections()[0]; left > 0 || took < parting.Patient || took >= parting.Longest {
			t.Errorf("%d connections are left after %v", left, took)
		}
	})
}

// TestPartsFromThoseWhoComeBack: who connects to a balancer that stops is served, and has the
// answer that it waits for when nobody else can connect any more.
func TestPartsFromThoseWhoComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &Balancer{pool: fakePool(1), refuse: make(chan struct{})}
		connect := func() *link {
			l, err := b.pool.connect(t.Context(), accept)
			if err != nil {
				t.Fatal(err)
			}
			l.Asked()
			return l
		}
		old := connect()
		pause.For(t.Context(), time.Minute)
		stopping, stop := context.WithCancel(t.Context())
		parted := make(chan struct{})
		go func() {
			defer close(parted)
			if err := b.partAt(stopping, t.Context()); err != nil {
				t.Error(err)
			}
		}()
		stop()
		pause.For(t.Context(), time.Second)
		back := connect()
		closeAll(old)
		var gone time.Time
		watchClose(b.pool, b.pool.members[0], &gone)
		select {
		case <-b.refuse:
		case <-parted:
			t.Fatal("nobody is left, it thinks")
		}
		pause.For(t.Context(), (parting.Longest-parting.Patient)/2)
		back.Answered(0)
		answered := time.Now()
		<-parted
		if gone.Before(answered) || gone.Sub(answered) > 2*partAgain {
			t.Errorf("it was closed %v after its answer", gone.Sub(answered))
		}
	})
}

// TestPartsFromOne: the clients of a backend that is about to stop go elsewhere, and so
// do new ones, until it has stopped and is back, or has not for a while.
func TestPartsFromOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(2)
		say := func(i int, v verdict) { p.record(t.Context(), p.members[i], judged(v)) }
		connect := func(n int) {
			for range n {
				if _, err := p.connect(t.Context(), accept); err != nil {
					t.Fatal(err)
				}
			}
		}
		have := func(what string, want ...int) {
			t.Helper()
			if diff := cmp.Diff(want, p.connections()); diff != "" {
				t.Errorf("%s (-want +got):\n%s", what, diff)
			}
		}
		say(0, ready)
		if err := p.partFrom(t.Context(), "s1"); err == nil || !strings.Contains(err.Error(), "no other") {
			t.Errorf("it is the only one that works: %v", err)
		}
		say(1, ready)
		p.members[1].idle = true
		if err := p.partFrom(t.Context(), "s1"); err == nil || !strings.Contains(err.Error(), "no other") {
			t.Errorf("the other says that it is ready, and its etcd hangs: %v", err)
		}
		p.members[1].idle = false
		if err := p.partFrom(t.Context(), "s9"); err == nil {
			t.Error("parts from nobody")
		}
		connect(4)
		for _, m := range p.members {
			for l := range m.links {
				l.Answered(0)
			}
		}
		pause.For(t.Context(), time.Minute)
		have("at first", 2, 2)
		if err := p.partFrom(t.Context(), "s1"); err != nil {
			t.Fatal(err)
		}
		have("parted", 0, 2)
		connect(1)
		have("it gets no more", 0, 3)
		for _, blip := range []verdict{ill, lost} {
			if say(0, blip); p.members[0].state == Healthy {
				t.Fatalf("the verdict %d changes nothing", blip)
			}
			say(0, ready)
		}
		connect(1)
		have("nor when it has been unwell meanwhile", 0, 4)
		say(0, refused)
		say(0, ready)
		pause.For(t.Context(), settleFor)
		connect(2)
		have("it is back", 2, 4)
		for l := range p.members[0].links {
			l.Answered(0)
		}
		pause.For(t.Context(), time.Minute)
		if err := p.partFrom(t.Context(), "s1"); err != nil {
			t.Fatal(err)
		}
		pause.For(t.Context(), leavingFor)
		connect(2)
		have("it has not stopped", 2, 4)
		p.members[0].Address = "198.18.0.11:6443"
		p.shun(netip.MustParseAddr("198.18.0.11"))
		connect(2)
		have("its machine is silent", 2, 6)
		pause.For(t.Context(), silentFor)
		connect(2)
		have("it is well all the same", 4, 6)
	})
}

// TestPartsByOrder, also where no virtual IP can be, as on a worker.
func TestPartsByOrder(t *testing.T) {
	a := newAuthority(t)
	s1, s2 := newAPIServer(t, a, "s1"), newAPIServer(t, a, "s2")
	cfg := testConfig(a, s1, s2)
	cfg.Control = Control(filepath.Join(t.TempDir(), "x.sock"))
	b, _ := runBalancer(t, a, &cfg)
	b.await(Healthy, s1, s2)
	client := b.connectTo(s1)
	eventually(t, "it takes the order", func() bool { return cfg.Control.Part(t.Context(), cfg.Backends[0].Address) == nil })
	client.awaitClose()
	if got := count(b.connectMany(4)); got["s1"] != 0 {
		t.Errorf("new connections are %v", got)
	}
}

// TestBacklogIsAnswered: a client of HTTP/2 that has had its GOAWAY still speaks while its answers come, to confirm them.
func TestBacklogIsAnswered(t *testing.T) {
	const backlog = 100
	b, servers := three(t, nil)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: b.roots, ServerName: "kubernetes"}, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	get := func(path string) (string, error) {
		answer, err := (&http.Client{Transport: transport, Timeout: time.Minute}).Get("https://" + b.front + path)
		if err != nil {
			return "", err
		}
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		return string(text), err
	}
	name, err := get("/name")
	if err != nil {
		t.Fatal(err)
	}
	stopping := servers[slices.IndexFunc(servers, func(s *apiServer) bool { return s.name == name })]
	var asking errgroup.Group
	for range backlog {
		asking.Go(func() error { _, err := get("/slow?" + strings.Repeat("x", 1000)); return err })
	}
	eventually(t, "the server works on all", func() bool { return stopping.slow.Load() == backlog })
	asking.Go(func() error { return stopping.current().Shutdown(t.Context()) })
	for range backlog {
		select {
		case stopping.release <- struct{}{}:
			pause.For(t.Context(), 10*time.Millisecond)
		default: // it has been cut off
		}
	}
	close(stopping.release)
	if err := asking.Wait(); err != nil {
		t.Error(err)
	}
}
