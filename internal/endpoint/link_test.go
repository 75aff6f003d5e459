package endpoint

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/relay"
)

// A client must not notice that the kernel of a frozen or dying server has taken its connection.
func TestUnansweredClientGetsAnotherBackend(t *testing.T) {
	b, servers := three(t, func(cfg *Config) { cfg.Interval, cfg.Local = cluster.Duration(time.Hour), "s1" })
	servers[0].freeze()
	connected := make(chan error, 1)
	go func() {
		_, err := b.tryConnect()
		connected <- err
	}()
	eventually(t, "it is led to the frozen one", func() bool { return b.backends()["s1"].Connections == 1 })
	eventually(t, "that is found", func() bool {
		b.core.pool.members[0].ask()
		return b.backends()["s1"].State == Down
	})
	if err := <-connected; err != nil {
		t.Error(err)
	}
}

// What all servers hang up on is shown to each of them once, and is no trouble of the balancer's. Who has been
// at it for as long as a real client would wait gets no second one.
func TestNonsenseEnds(t *testing.T) {
	b, servers := three(t, func(cfg *Config) { cfg.Interval = cluster.Duration(time.Hour) })
	if got := hangUps(t, b.front, servers); got != 3 {
		t.Errorf("%d servers have had it", got)
	}

	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	late := localListener(t)
	serving.Go(func() {
		_ = relay.Serve(ctx, []net.Listener{late}, relay.Config{ // its error would show as no hang-up
			Arrive: b.core.keeper.receive, Mute: time.Hour,
			Lead: func(client *relay.Conn) { b.core.pool.lead(client, time.Now().Add(-muteFor), nil, func(error) {}) },
		})
	})
	if got := hangUps(t, late.Addr().String(), servers); got != 1 {
		t.Errorf("%d servers have had that of a slow client", got)
	}
	if b.log.count("cannot connect") > 0 {
		t.Error("it is logged")
	}
}

// hangUps sends what is no TLS, and tells how many connections the servers have had when that has ended.
func hangUps(t *testing.T, front string, servers []*apiServer) (n int64) {
	t.Helper()
	for _, s := range servers {
		n -= s.accepted.Load()
	}
	conn, err := net.Dial("tcp", front)
	if err != nil {
		t.Fatal(err)
	}
	defer closeAll(conn)
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, _ = io.WriteString(conn, "SSH-2.0-scanner\r\n")
	if got, err := io.ReadAll(conn); err != nil || len(got) > 0 {
		t.Errorf("read %q, %v", got, err)
	}
	for _, s := range servers {
		n += s.accepted.Load()
	}
	return n
}

// TestServerInUseIsAskedWhetherItIsReady out of turn: one that answered its clients, and was not ready, got new ones for up to 2 s.
func TestServerInUseIsAskedWhetherItIsReady(t *testing.T) {
	b, servers := three(t, func(cfg *Config) {
		cfg.Interval, cfg.ReadyInterval, cfg.Local = cluster.Duration(time.Hour), cluster.Duration(time.Hour), "s1"
	})
	client := b.connect()
	for _, s := range servers[:2] {
		s.code.Store(http.StatusInternalServerError)
	}
	eventually(t, "the one in use is found", func() bool { return client.name() == "s1" && b.backends()["s1"].State == Draining })
	if unused := b.backends()["s2"].State; unused != Healthy {
		t.Errorf("one that nobody uses is %s: it was asked", unused)
	}
}

func TestWhatAQuestionOutOfTurnFinds(t *testing.T) {
	unready := func(s *apiServer) { s.code.Store(http.StatusInternalServerError) }
	for name, c := range map[string]struct {
		happens func(*apiServer)
		timeout time.Duration
		other   State
		doubted bool
	}{
		"it is ready":      {func(*apiServer) {}, time.Minute, Healthy, false},
		"it is not":        {unready, time.Minute, Healthy, true},
		"nor is any other": {unready, time.Minute, Draining, false},
		"it has ended":     {(*apiServer).kill, time.Minute, Healthy, true},
		"its etcd is slow": {func(s *apiServer) { s.mute.Store(true) }, 200 * time.Millisecond, Healthy, false},
		"it is frozen":     {(*apiServer).freeze, 200 * time.Millisecond, Healthy, false}, // the pings find that
	} {
		t.Run(name, func(t *testing.T) {
			a := newAuthority(t)
			server := newAPIServer(t, a, "s1")
			cfg := testConfig(a, server, newAPIServer(t, a, "s2")).withDefaults()
			cfg.Timeout = cluster.Duration(c.timeout)
			p, s := newPool(cfg, 0, slog.New(slog.DiscardHandler)), newSession(cfg, server.address)
			defer s.close()
			m := p.members[0]
			m.state, m.since, p.members[1].state = Healthy, time.Now().Add(-busyFor), c.other
			c.happens(server)
			p.askOutOfTurn(t.Context(), m, s)
			if p.doubted(m) != c.doubted {
				t.Errorf("it is doubted: %t", !c.doubted)
			}
		})
	}
}

// TestCheckForReadinessCountsAsAQuestion, and a ping does not: else the few words of an idle cluster would add up to more of them.
func TestCheckForReadinessCountsAsAQuestion(t *testing.T) {
	for name, c := range map[string]struct {
		newer time.Duration // is its word that it is ready
		asked bool
	}{"a ping": {0, true}, "/readyz": {time.Second, false}} {
		synctest.Test(t, func(t *testing.T) {
			m := newMember(Backend{})
			m.works = time.Now()
			for range 100 {
				m.poll.Word()
			}
			m.note(result{verdict: ready, works: m.works.Add(c.newer)}, moment{})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			asked := false
			m.poll.Run(ctx, func() { asked = true })
			if asked != c.asked {
				t.Errorf("after %s it is asked out of turn: %t", name, asked)
			}
		})
	}
}

// TestPingEndsNoDoubt: one may be under way as a question out of turn fails, and says nothing of readiness.
func TestPingEndsNoDoubt(t *testing.T) {
	m := newMember(Backend{})
	m.state, m.works = Healthy, time.Now()
	m.doubt()
	if m.note(result{verdict: ready, works: m.works}, moment{}); !m.suspect {
		t.Error("it gets clients again, and the next check is a ping too")
	}
	if m.note(result{verdict: ready, works: m.works.Add(time.Second)}, moment{}); m.suspect {
		t.Error("it is passed over, though it has said that it is ready")
	}
}
