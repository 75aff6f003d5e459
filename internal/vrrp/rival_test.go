package vrrp

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestWhoHearsBothRivalsTakesOver: the active router and one other do not hear each other, again and again.
func TestWhoHearsBothRivalsTakesOver(t *testing.T) {
	for seed := range 300 {
		w := newWorld(t, uint64(seed), 3+seed%5, false, seed%2 == 0)
		for range 3 {
			w.calm()
			a := w.one().number
			b := (a + 1 + w.random.IntN(len(w.nodes)-1)) % len(w.nodes)
			w.lost = func(from, to int) bool { return from == a && to == b || from == b && to == a }
			w.run(12 * simInterval)
			third, takes := w.one(), w.takes()
			w.run(time.Minute)
			if w.one() != third || w.takes() != takes || w.none > 0 || third.own() != third.base {
				w.fail("seed %d: it has not come to rest at node%d, or was nowhere for %v", seed, third.number, w.none)
			}
			w.lost = nil
		}
	}
}

// TestWhoWasStoppedOnceOverrulesToo: a backup's timer was late, and has never had to fire since.
func TestWhoWasStoppedOnceOverrulesToo(t *testing.T) {
	r := newRouter()
	r.timer(moment(2 * time.Second))
	for at := 2 * time.Second; at < 4*time.Second && r.state == Backup; at += interval {
		r.hear(moment(at), addr(9), ad(200))
		r.hear(moment(at+interval/2), addr(1), ad(101))
	}
	if r.state != Active {
		t.Error("both rivals keep the addresses")
	}
}

// TestRivalsAreOverruledOnce: whoever cannot hear whom, a rivalry that stays does not keep the addresses moving.
func TestRivalsAreOverruledOnce(t *testing.T) {
	for seed := range 200 {
		w := newWorld(t, uint64(seed), 3+seed%4, seed%5 == 0, seed%3 == 0)
		w.calm()
		deaf := w.random.IntN(len(w.nodes))
		w.lost = func(_, to int) bool { return to == deaf }
		w.run(5 * time.Second)
		takes := w.takes()
		if w.run(time.Minute); w.takes() != takes {
			w.fail("seed %d: node%d is deaf, and the addresses moved %d times", seed, deaf, w.takes()-takes)
		}
	}
}

// TestBusyMinorityStaysQuiet: to take the addresses anew would be to call the neighbours away from the majority.
func TestBusyMinorityStaysQuiet(t *testing.T) {
	w := newWorld(t, 1, 3, false, false)
	w.calm()
	n := w.one()
	n.side, n.router.side = 1, Minority
	w.impair(n, true)
	takes := n.takes
	n.frozen = true
	w.run(time.Second)
	w.thaw(n)
	if w.run(time.Second); n.takes != takes {
		w.fail("it has taken them anew")
	}
}

func TestWhoRemindsTheNeighbours(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newParty(t, 2, nil)
		defer p.stop()
		tells := func(who int, in time.Duration, least, most int) {
			t.Helper()
			h := p.hands[who]
			h.mu.Lock()
			h.announced = nil
			h.mu.Unlock()
			synctest.Sleep(in)
			h.mu.Lock()
			defer h.mu.Unlock()
			if n := len(h.announced); n < least || n > most {
				t.Errorf("router %d tells at %v, want %d to %d times", who, h.announced, least, most)
			}
		}
		p.after(5*time.Second, 0)
		p.hub.cut(p.wires[1], true)
		p.after(700*time.Millisecond, 0, 1)
		p.runners[1].SetImpaired(true)
		p.runners[1].SetSide(Minority)
		tells(1, time.Minute, 0, 0)
		time.AfterFunc(time.Second, p.runners[1].Remind)
		tells(1, time.Minute, 2, 2)
		p.runners[0].SetSide(Majority)
		tells(0, insistFor, 9, 11)
		tells(0, time.Minute, 59, 61)
		p.runners[0].SetSide(Neither)
		tells(0, time.Minute, 5, 6)
		p.runners[1].SetSide(Neither) // impaired as it is, a frozen rival would be worse
		tells(1, time.Second, 1, 1)
	})
}
