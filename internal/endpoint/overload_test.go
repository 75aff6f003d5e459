package endpoint

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

// strained is a check of a server that has more to do than it can.
func strained() result { return result{verdict: slow, begun: time.Now(), strained: true} }

// withClient is a pool of healthy backends, the first of which has a client.
func withClient(t *testing.T, backends int) (*pool, *link) {
	t.Helper()
	p := fakePool(backends)
	for _, m := range p.members {
		p.record(t.Context(), m, judged(ready))
	}
	l, err := p.connect(t.Context(), accept)
	if err != nil || p.connections()[0] != 1 {
		t.Fatalf("connections are %v, error %v", p.connections(), err)
	}
	t.Cleanup(func() { closeAll(l) })
	pause.For(t.Context(), time.Minute)
	return p, l
}

// A server that answers its clients is slow and not lost, however late it is for pings and handshakes.
func TestProbeTellsOverloadedFromFrozen(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(300 * time.Millisecond)
	p := newProbe(cfg, s.address, &pace{}, func() bool { return true })
	defer p.close()
	p.waiting, p.spoke = nobody, time.Now
	gives := func(v verdict, text string) bool {
		r := p.check(t.Context())
		return r.verdict == v && r.strained == (v == slow) && strings.HasSuffix(r.err.Error(), text)
	}
	eventually(t, "a ping is waited for as long as can be", func() bool { // see TestProbeAsksForReadinessOnceInAWhile
		s.thaw()
		if p.check(t.Context()).verdict != ready {
			return false
		}
		s.freeze()
		p.pace = &pace{}
		return gives(slow, "ping within 900ms")
	})
	eventually(t, "no handshake is no silence", func() bool { return gives(slow, "within 300ms") })
	last := time.Now()
	p.spoke = func() time.Time { return last }
	eventually(t, "it is when clients hear nothing either", func() bool { return gives(silent, "within 300ms") })
}

// One that waits for its etcd answers clients as well, from its cache, but is quick to show that it lives.
func TestProbeTellsOverloadedFromHanging(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(2 * leastLimit)
	p := lone(cfg, s)
	defer p.close()
	p.spoke = time.Now
	s.mute.Store(true)
	for _, how := range []string{"by a handshake", "by a ping"} {
		eventually(t, "it shows that "+how, func() bool {
			if how == "by a handshake" {
				p.close()
			}
			r := p.check(t.Context())
			return r.verdict == slow && !r.strained
		})
	}
}

// As a whole balancer sees it: a server answers no check, and its client all the time.
func TestOverloadedServerDrains(t *testing.T) {
	b, servers := three(t, func(cfg *Config) { cfg.Timeout = cluster.Duration(500 * time.Millisecond) })
	b.connectMany(3)
	p := b.core.pool
	p.pace.note(time.Second, time.Now()) // this test may be without a processor for a moment
	servers[1].freeze()
	eventually(t, "it is slow, and has its client", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		m := p.members[1]
		for l := range m.links {
			l.Answered(0)
		}
		return m.state == Draining && len(m.links) == 1 && !m.strained.IsZero() && m.candidate(time.Now(), time.Duration(p.cfg.Timeout)).Slow
	})
}

// TestWhoIsDownAndKeepsClients: beside what TestWhenConnectionsAreCut has.
func TestWhoIsDownAndKeepsClients(t *testing.T) {
	for name, c := range map[string]struct {
		away, asked, speaks, keeps bool // asked: the other has answered meanwhile
	}{
		"it alone is silent":         {asked: true},
		"nothing is known of others": {keeps: true},
		"but its machine is away":    {away: true},
		"it answers its client":      {asked: true, speaks: true, keeps: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, client := withClient(t, 2)
			missed := judged(lost)
			pause.For(t.Context(), leastLimit)
			if c.asked {
				p.record(t.Context(), p.members[1], judged(ready))
			}
			if c.speaks {
				client.Answered(0)
			}
			p.members[0].away.Store(c.away)
			p.record(t.Context(), p.members[0], missed)
			if keeps := p.connections()[0] == 1; keeps != c.keeps {
				t.Errorf("%s: it keeps its client: %v", name, keeps)
			}
			if len(p.members[1].kick) == 0 {
				t.Errorf("%s: the other is not checked at once", name)
			}
			pause.For(t.Context(), leastLimit)
			p.record(t.Context(), p.members[1], judged(ready))
			if p.connections()[0] != 0 {
				t.Errorf("%s: it keeps its client though it alone is silent now", name)
			}
		})
	}
}

// TestOverloadIsNotPassedOn: the clients of a server that has more to do than it can go to one that has been
// well, but not to one that has just had too much itself.
func TestOverloadIsNotPassedOn(t *testing.T) {
	for name, c := range map[string]struct {
		otherToo bool
		want     time.Duration
	}{
		"the other has been well": {false, time.Second + borneFor + illFor},
		"the other had too much":  {true, lately},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, _ := withClient(t, 2)
			start := time.Now()
			if c.otherToo {
				p.record(t.Context(), p.members[1], strained())
			}
			for p.connections()[0] == 1 {
				p.record(t.Context(), p.members[0], strained())
				pause.For(t.Context(), time.Second)
				p.record(t.Context(), p.members[1], judged(ready))
			}
			if took := time.Since(start); took != c.want {
				t.Errorf("%s: cut after %v, want %v", name, took, c.want)
			}
		})
	}
}

// TestWhoOwesAnAnswerGetsNoCrowd: the server that is worst off does not even answer a ping, which is waited for longest. It
// must not get all new clients for being the last that counts as healthy.
func TestWhoOwesAnAnswerGetsNoCrowd(t *testing.T) {
	type story func(t *testing.T, p *pool, m *member)
	var (
		well  story = func(*testing.T, *pool, *member) {}
		asked story = func(_ *testing.T, p *pool, m *member) { p.noteQuestion(m) }
	)
	answers := func(verdicts ...verdict) story {
		return func(t *testing.T, p *pool, m *member) {
			for _, v := range verdicts {
				p.noteQuestion(m)
				p.record(t.Context(), m, judged(v))
			}
		}
	}
	for name, c := range map[string]struct {
		first, second story
		after         time.Duration
		want          []int
	}{
		"it has just been asked":      {asked, well, leastLimit - 1, []int{3, 3}},
		"it takes long":               {asked, well, leastLimit, []int{0, 6}},
		"both take long":              {asked, asked, leastLimit, []int{3, 3}},
		"it has answered in the end":  {answers(slow, slow, ready, ready), well, time.Second, []int{3, 3}},
		"a check got no answer":       {answers(silent), well, time.Second, []int{0, 6}},
		"the other is slow already":   {asked, answers(slow, slow), time.Second, []int{3, 3}},
		"the other stops":             {asked, answers(slow, unready), time.Second, []int{6, 0}},
		"the other is slow, it boots": {asked, answers(refused, slow, slow), time.Second, []int{6, 0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := twoThatWork(t.Context())
			c.first(t, p, p.members[0])
			c.second(t, p, p.members[1])
			pause.For(t.Context(), c.after)
			for range 6 {
				p.acquire(nil)
			}
			if diff := cmp.Diff(c.want, []int{p.members[0].load, p.members[1].load}); diff != "" {
				t.Errorf("%s: new clients (-want +got):\n%s", name, diff)
			}
		})
	}
}

// TestTroubleOfAllIsNoDarkness: the virtual IP stays where another balancer would find the same.
func TestTroubleOfAllIsNoDarkness(t *testing.T) {
	all := func(v verdict) func() result { return func() result { return judged(v) } }
	for name, c := range map[string]struct {
		two, third func() result
		away       bool          // the third
		want       time.Duration // until it is dark; a minute: never
	}{
		"all are ill":                  {all(ill), all(ill), false, commonFor},
		"all stand still":              {all(lost), all(lost), false, commonFor},
		"one may work for others":      {all(ill), all(lost), true, 0},
		"one refuses this machine":     {all(ill), all(refused), false, 0},
		"overload":                     {strained, strained, false, time.Minute},
		"overload, and one is booting": {strained, all(lost), true, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, _ := withClient(t, 3)
			p.members[2].away.Store(c.away)
			start := time.Now()
			for ; time.Since(start) < time.Minute; pause.For(t.Context(), time.Second) {
				for i, check := range []func() result{c.two, c.two, c.third} {
					p.record(t.Context(), p.members[i], check())
				}
				if !p.outlook().lit {
					break
				}
			}
			if took := time.Since(start); took != c.want {
				t.Errorf("%s: dark after %v, want %v", name, took, c.want)
			}
		})
	}
}

// TestStartIsNoOverload: an API server that starts is slow, and answers clients, with 403. A balancer that knows of no
// other, since its disk is an old one, would take the virtual IP for that from one that works.
func TestStartIsNoOverload(t *testing.T) {
	for name, before := range map[string][]verdict{"with its balancer": nil, "again": {ready, refused}} {
		synctest.Test(t, func(t *testing.T) {
			p := fakePool(1)
			for _, v := range before {
				p.record(t.Context(), p.members[0], judged(v))
			}
			pause.For(t.Context(), commonFor)
			for _, v := range []verdict{slow, slow, unready, ill} {
				r := strained()
				r.verdict = v
				p.record(t.Context(), p.members[0], r)
				if p.outlook().lit {
					t.Errorf("it starts %s, and counts as one that works after verdict %d", name, v)
				}
			}
		})
	}
}

// A slow client goes on reading what a server had sent before its power was cut.
func TestOldAnswersAreNoSignOfLife(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s).withDefaults()
	cfg.Timeout = cluster.Duration(3 * time.Second)
	p := newProbe(cfg, s.address, &pace{}, func() bool { return true })
	defer p.close()
	p.spoke, p.unheard = time.Now, func(net.Conn) bool { return true }
	eventually(t, "it answers", func() bool { return p.check(t.Context()).verdict == ready })
	s.freeze()
	if r := p.check(t.Context()); r.verdict != lost || r.strained {
		t.Errorf("result is %+v", r)
	}
}

// A node whose API servers are overloaded hears from them all the same.
func TestOverloadedServerIsReached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := withClient(t, 1)
		after := func(r result) int {
			for range p.cfg.Fall {
				p.record(t.Context(), p.members[0], r)
			}
			answer := httptest.NewRecorder()
			p.handler().ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/reached", nil))
			return answer.Code
		}
		if code := after(strained()); code != http.StatusOK || p.members[0].state != Draining {
			t.Errorf("with one that is %s for its load: %d", p.members[0].state, code)
		}
		if code := after(judged(lost)); code != http.StatusServiceUnavailable {
			t.Errorf("with one that is lost: %d", code)
		}
	})
}
