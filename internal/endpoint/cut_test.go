package endpoint

import (
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/pause"
)

// judged is the result of a whole question.
func judged(v verdict) result {
	if v == ready {
		return result{verdict: v, begun: time.Now(), works: time.Now()}
	}
	return result{verdict: v, begun: time.Now()}
}

// The life of connections to s1, second by second, with a check of both
// backends each second.
func TestWhenConnectionsAreCut(t *testing.T) {
	const s = time.Second
	forever := func(v verdict) []verdict { return []verdict{v} } // the last one repeats
	tests := map[string]struct {
		first, second []verdict
		want          time.Duration // after the start; 0: never
	}{
		"healthy":                        {forever(ready), forever(ready), 0},
		"silent":                         {[]verdict{ready, ready, silent}, forever(ready), 3 * s},
		"silent, nobody else":            {[]verdict{ready, ready, silent}, forever(refused), 0},
		"lost":                           {[]verdict{ready, lost, silent}, forever(ready), s},
		"lost, the other is ill":         {[]verdict{ready, lost, silent}, forever(ill), s},
		"all stand still, and go on":     {[]verdict{ready, lost, silent, silent, ready}, []verdict{ready, lost, silent, ready}, 0},
		"all stand still, one goes on":   {[]verdict{ready, lost, silent}, []verdict{ready, lost, silent, ready}, 5 * s},
		"all stand still for good":       {[]verdict{ready, lost, silent}, []verdict{ready, lost, silent}, 0},
		"one slow answer":                {[]verdict{ready, silent, ready}, forever(ready), 0},
		"drains for 30 s":                {[]verdict{ready, unready}, forever(ready), 31 * s},
		"drains, ready again":            {[]verdict{ready, unready, unready, ready}, forever(ready), 0},
		"drains, then silent":            {[]verdict{ready, unready, unready, silent}, forever(ready), 4 * s},
		"ill for 2 s":                    {[]verdict{ready, ill}, forever(ready), 3 * s},
		"ill, all were, both recover":    {[]verdict{ready, ill, ill, ill, ill, ill, ill, ready}, []verdict{ill, ill, ill, ill, ill, ill, ready}, 0},
		"ill, and says nothing at times": {[]verdict{ready, ill, silent, ill}, forever(ready), 3 * s},
		"ill, well again":                {[]verdict{ready, ill, ready, ill, ready}, forever(ready), 0},
		"all are ill":                    {[]verdict{ready, ill}, forever(ill), 0},
		"all were ill, one still is":     {[]verdict{ready, ill}, []verdict{ill, ill, ill, ill, ill, ready}, 7 * s},
		"ill, and stops":                 {[]verdict{ready, ill, unready}, forever(ready), 31 * s},
		"refused drains as well":         {[]verdict{ready, refused}, forever(ready), 31 * s},
		"nobody is better":               {[]verdict{ready, unready}, forever(unready), 0},
		"somebody recovers after 3 s":    {[]verdict{ready, unready}, []verdict{unready, unready, unready, ready}, 33 * s},
		"both recover, one a bit later":  {[]verdict{unready, unready, unready, unready, ready}, []verdict{unready, unready, ready}, 0},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := fakePool(2)
				conn, err := p.connect(t.Context(), accept)
				if err != nil {
					t.Fatal(err)
				}
				var cut time.Duration
				start := time.Now()
				tick := time.NewTicker(s)
				defer tick.Stop()
				for i := range 120 {
					p.record(t.Context(), p.members[1], judged(tt.second[min(i, len(tt.second)-1)]))
					p.record(t.Context(), p.members[0], judged(tt.first[min(i, len(tt.first)-1)]))
					if p.connections()[0] == 0 {
						cut = time.Since(start)
						break
					}
					<-tick.C
				}
				if cut != tt.want {
					t.Errorf("cut after %v, want %v", cut, tt.want)
				}
				closeAll(conn)
			})
		})
	}
}

// While all processors are taken a server may say that its etcd does not answer, and keeps
// its clients: they would be sent from one to the next. But not for ever.
func TestClientsStayWhileAllAreBusy(t *testing.T) {
	for busy, want := range map[time.Duration]time.Duration{4 * time.Second: 4 * time.Second, time.Hour: borneFor} {
		if cut := cutWhileBusy(t, busy); cut < want+illFor || cut > want+2*illFor {
			t.Errorf("busy for %v: cut after %v", busy, cut)
		}
	}
}

// cutWhileBusy is after what time a server that is ill from the start loses its client.
func cutWhileBusy(t *testing.T, busy time.Duration) (cut time.Duration) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p, start := fakePool(2), time.Now()
		p.waiting = func() time.Duration { return min(time.Since(start), busy) }
		conn, err := p.connect(t.Context(), accept)
		if err != nil {
			t.Fatal(err)
		}
		defer closeAll(conn)
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for range 60 {
			p.record(t.Context(), p.members[1], judged(ready))
			p.record(t.Context(), p.members[0], judged(ill))
			if p.connections()[0] == 0 {
				break
			}
			<-tick.C
		}
		cut = time.Since(start)
	})
	return cut
}

// TestStoppingServerIsLeft: who has the answers that he asked for does not wait for the end of an
// API server that takes no more clients, if there is another.
func TestStoppingServerIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(2)
		p.record(t.Context(), p.members[0], judged(ready))
		for range 3 {
			if _, err := p.connect(t.Context(), accept); err != nil {
				t.Fatal(err)
			}
		}
		waits := true
		for l := range p.members[0].links {
			l.Asked()
			if !waits {
				l.Answered(0)
			}
			waits = false
		}
		after := func(d time.Duration, want int) {
			t.Helper()
			pause.For(t.Context(), d)
			p.record(t.Context(), p.members[0], judged(refused))
			if got := p.connections()[0]; got != want {
				t.Errorf("%d connections after %v more, want %d", got, d, want)
			}
		}
		after(0, 3)
		after(time.Second, 3) // there is no other
		p.record(t.Context(), p.members[1], judged(ready))
		after(time.Second, 1)
		after(time.Second, 1)
	})
}
