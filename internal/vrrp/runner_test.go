package vrrp

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
)

func TestTakeOver(t *testing.T) {
	for _, multicast := range []bool{false, true} {
		bubble(t, 3, func(c *Config) { c.Multicast = multicast }, func(p *party) {
			p.after(321 * time.Millisecond) // 3 intervals and 56/256
			p.after(time.Millisecond, 0)
			p.after(time.Minute, 0)
			if s := p.runners[2].Status(); s.State != Backup || s.Active != addr(1) || s.ActivePriority != 200 || s.Transitions != 1 {
				t.Errorf("a backup says %+v", s)
			}
			if s := p.runners[0].Status(); s.State != Active || s.Active != addr(1) || s.Priority != 200 || s.Reason != "there is no active router" {
				t.Errorf("the active router says %+v", s)
			}
			p.hub.cut(p.wires[0], true)
			p.after(450*time.Millisecond, 0, 1) // nothing tells it
			if s := p.runners[0].Status(); s.Failures == 0 || s.LastFailure != "the cable is out" {
				t.Errorf("it says %+v", s)
			}
			p.hub.cut(p.wires[0], false)
			p.after(interval, 0)
			p.cancels[0]()
			p.after(42*time.Millisecond, 1)
		})
	}
}

// TestAnnouncements: at once and three times again, then every ten seconds, and no more once the
// address is elsewhere.
func TestAnnouncements(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.after(2*time.Second, 0)
		took := 3*interval + 56*interval/256
		want := []time.Duration{took, took + 50*time.Millisecond, took + 200*time.Millisecond, took + time.Second}
		if diff := cmp.Diff(want, p.hands[0].announced); diff != "" {
			t.Error(diff)
		}
		p.after(20*time.Second, 0)
		if n := len(p.hands[0].announced); n != len(want)+2 {
			t.Errorf("after 22 s it has announced %d times", n)
		}
		p.runners[0].SetImpaired(true)
		p.after(100*time.Millisecond, 1)
		p.runners[0].SetImpaired(false)
		if err := p.runners[1].Move(p.t.Context(), addr(1)); err != nil {
			t.Error(err)
		}
		p.after(2*time.Second, 0)
		if n := len(p.hands[1].announced); n != 2 && n != 3 {
			t.Errorf("the other announced %d times", n)
		}
	})
}

// TestBusyKernel: the kernel changes one link or address at a time, and a machine that starts many pods has it busy
// for seconds. The router speaks on meanwhile; and what it has given up does not come back afterwards.
func TestBusyKernel(t *testing.T) {
	bubble(t, 3, nil, func(p *party) {
		p.after(500*time.Millisecond, 0)
		p.hands[0].delay(20 * time.Second)
		p.after(15*time.Second, 0)
		p.runners[0].SetImpaired(true)
		p.after(20*time.Second, 1)
		p.hands[0].delay(0)
		p.after(time.Minute, 1)
		p.runners[0].SetImpaired(false)
		p.runners[1].SetImpaired(true)
		p.after(time.Second, 0)
		p.hands[0].lose()
		p.after(time.Second, 0)
	})
}

// TestSlowReminder: it speaks on too, however long it takes to tell the neighbours.
func TestSlowReminder(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.after(2*time.Second, 0)
		p.hands[0].mu.Lock()
		p.hands[0].telling = 6 * time.Second
		p.hands[0].mu.Unlock()
		for range 30 {
			p.after(time.Second, 0)
		}
	})
}

// TestSlowTake: whoever gets the addresses so late that another one has them tells nobody.
func TestSlowTake(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.hands[0].delay(8 * time.Second)
		p.after(8*time.Second, 1)
		p.after(500*time.Millisecond, 1)
		if len(p.hands[0].announced) > 0 {
			t.Errorf("it announced the address after %v", p.hands[0].announced)
		}
		if c := p.changes[len(p.changes)-1]; c.From != Backup || c.To != Backup || !strings.HasPrefix(c.Reason, "was stopped for") {
			t.Errorf("it was told %+v", c)
		}
	})
}

func TestImpairedHandsOver(t *testing.T) {
	bubble(t, 3, nil, func(p *party) {
		p.after(time.Second, 0)
		p.runners[0].SetImpaired(true)
		if s := p.runners[0].Status(); !s.Impaired || s.Priority != 100 {
			t.Errorf("it says %+v", s)
		}
		p.after(42*time.Millisecond, 1)
		p.runners[1].SetImpaired(true)
		p.runners[2].SetImpaired(true)
		p.after(time.Minute, 1)
		p.runners[0].SetImpaired(false)
		p.after(interval+23*time.Millisecond, 0)
		if got := p.changes[len(p.changes)-1]; got.From != Backup || got.To != Active || got.Peer != addr(2) || got.Reason != "the active router is impaired: it has priority 51" {
			t.Errorf("it was told %+v", got)
		}
	})
}

func TestMoves(t *testing.T) {
	bubble(t, 3, nil, func(p *party) {
		p.after(time.Second, 0)
		p.hands[0].parting = 20 * time.Millisecond
		if err := p.runners[0].Move(p.t.Context(), addr(3)); err != nil || p.hands[0].has() {
			t.Errorf("it is still here: %v, %v", p.hands[0].has(), err)
		}
		p.after(time.Minute, 2)
		var problem *cluster.Problem
		if err := p.runners[0].Move(p.t.Context(), addr(2)); !errors.As(err, &problem) || problem.Exit != cluster.ExitRefused {
			t.Errorf("a backup moves: %v", err)
		}
		if err := p.runners[2].Move(p.t.Context(), addr(9)); !errors.As(err, &problem) || problem.Exit != cluster.ExitUsage {
			t.Errorf("to a stranger: %v", err)
		}
		p.hub.cut(p.wires[1], true)
		start := time.Now()
		if err := p.runners[2].Move(p.t.Context(), addr(2)); err == nil || time.Since(start) > 2*interval {
			t.Errorf("to a dead one, after %v: %v", time.Since(start), err)
		}
		if got := p.runners[2].Status(); got.Transitions != 2 || got.Reason != "nobody took the addresses over" {
			t.Errorf("it is %+v", got)
		}
		p.after(0, 2)
		ctx, cancel := context.WithTimeout(p.t.Context(), time.Millisecond)
		defer cancel()
		if err := p.runners[2].Move(ctx, addr(2)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("in no time: %v", err)
		}
	})
	bubble(t, 3, func(c *Config) { c.Multicast = true }, func(p *party) {
		p.after(time.Second, 0)
		if err := p.runners[0].Move(p.t.Context(), addr(3)); err != nil {
			t.Errorf("in multicast to the lowest of its peers: %v", err)
		}
		p.after(time.Second, 2)
	})
	bubble(t, 3, func(c *Config) { c.Multicast, c.Anybody = true, true }, func(p *party) {
		p.after(time.Second, 0)
		if err := p.runners[0].Move(p.t.Context(), addr(3)); err == nil || !strings.Contains(err.Error(), "10.0.0.2 took them") {
			t.Errorf("among anybody the greatest priority wins: %v", err)
		}
		p.after(time.Second, 1)
		if err := p.runners[1].Move(p.t.Context(), addr(1)); err != nil {
			t.Error(err)
		}
		p.after(time.Second, 0)
	})
}

func TestPeersChange(t *testing.T) {
	bubble(t, 3, nil, func(p *party) {
		p.after(time.Second, 0)
		if err := p.runners[0].SetPeers([]netip.Addr{addr(1)}, 150); err == nil {
			t.Error("it is its own peer")
		}
		if err := p.runners[0].SetPeers([]netip.Addr{addr(2)}, 201); err == nil {
			t.Error("any priority will do")
		}
		for range 20 {
			for i, r := range p.runners {
				var peers []netip.Addr
				for j := range p.runners {
					if j != i {
						peers = append(peers, addr(byte(j+1)))
					}
				}
				if err := r.SetPeers(peers, Spread((i+2)%3, 3)); err != nil {
					t.Error(err)
				}
			}
			p.after(70*time.Millisecond, 0)
		}
		if got := p.runners[0].Status(); got.Priority != 101 || got.Transitions != 2 {
			t.Errorf("it is %+v", got)
		}
		// One that is no peer any more is not told and not heard.
		if err := p.runners[0].SetPeers([]netip.Addr{addr(2)}, 101); err != nil {
			t.Error(err)
		}
		p.after(500*time.Millisecond, 0, 2)
		p.after(time.Second, 1) // which hears both
		if got := p.runners[0].Status(); got.Dropped[DropStranger] == 0 || len(got.Dropped) != 1 {
			t.Errorf("it dropped %v", got.Dropped)
		}
	})
}

// TestAddressRefused: who cannot take the address lets another have it, and tries
// again; who cannot give it up tries until it works.
func TestAddressRefused(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.hands[0].say(errors.New("no such link"), nil)
		p.after(500*time.Millisecond, 1)
		p.after(3*time.Second, 1)
		if got := p.runners[0].Status(); got.Transitions != 1 || got.Reason != "no such link" {
			t.Errorf("it is %+v", got)
		}
		for _, c := range p.changes {
			if c.From == Active || c.To == Active {
				t.Errorf("it has never been active, and tells %+v", c)
			}
		}
		p.hub.cut(p.wires[1], true)
		p.hands[0].say(nil, nil)
		p.after(2*time.Second, 0, 1)

		p.hands[1].say(nil, errors.New("the kernel says no"))
		p.hub.cut(p.wires[1], false)
		p.after(4*time.Second, 0, 1)
		if got := p.runners[1].Status(); got.State != Backup || got.Failures < 4 || got.LastFailure != "the kernel says no" {
			t.Errorf("it is %+v", got)
		}
		p.hands[1].say(nil, nil)
		p.after(time.Second, 0)

		// Also one that has it, and finds that it has not any more.
		p.hands[0].say(errors.New("no such link"), nil)
		p.after(1100*time.Millisecond, 1)
		if got := p.runners[0].Status(); got.State != Backup || got.Reason != "no such link" {
			t.Errorf("it is %+v", got)
		}
		if last := p.changes[len(p.changes)-1]; last.From != Active || last.To != Backup {
			t.Errorf("it has lost the address, and tells %+v", last)
		}
	})
}

// TestTakenAgain: what could not be given up, and is to be held again, stays.
func TestTakenAgain(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.after(time.Second, 0)
		p.hands[0].say(nil, errors.New("the kernel says no"))
		p.runners[0].SetImpaired(true)
		p.after(interval, 0, 1)
		p.hands[0].say(nil, nil)
		p.runners[0].SetImpaired(false)
		p.runners[1].SetImpaired(true)
		p.after(interval, 0)
		p.after(5*time.Second, 0)
	})
	synctest.Test(t, func(t *testing.T) {
		p := newParty(t, 1, nil)
		p.after(time.Second, 0)
		p.hands[0].say(nil, errors.New("the kernel says no"))
		p.cancels[0]()
		if err := <-p.ends[0]; err == nil || !strings.Contains(err.Error(), "the kernel says no") {
			t.Errorf("it ends with %v, and keeps the address", err)
		}
	})
}

// TestPriorityCountsAtOnce, also for a timer that runs.
func TestPriorityCountsAtOnce(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.after(time.Second, 0)
		last := 922 * time.Millisecond // the last advertisement, about
		p.hub.cut(p.wires[0], true)
		p.after(200*time.Millisecond, 0)
		if err := p.runners[1].SetPeers([]netip.Addr{addr(1)}, 200); err != nil {
			t.Error(err)
		}
		p.after(last+3*interval+22*time.Millisecond-1200*time.Millisecond, 0, 1)
	})
}

// TestAddressComesBack: who holds the address does so whatever others do.
func TestAddressComesBack(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.after(time.Second, 0)
		for range 3 {
			p.hands[0].lose()
			p.after(0)
			p.after(time.Second, 0)
		}
		p.hands[0].lose()
		p.runners[0].SetImpaired(true)
		p.after(10*time.Second, 1)
	})
}

func TestStrays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hub{wires: map[netip.Addr]*hubWire{}}
		hand := &hand{holds: true, keeps: errors.New("it is the machine's own")}
		r, err := New(newConfig(), h.wire(addr(1)), hand, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "the machine's own") {
			t.Errorf("it runs: %v", err)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		p := &party{t: t, hub: &hub{wires: map[netip.Addr]*hubWire{}}}
		left := &hand{holds: true}
		r, err := New(newConfig(), p.hub.wire(addr(1)), left, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		end := make(chan error, 1)
		go func() { end <- r.Run(ctx) }()
		synctest.Wait()
		if left.has() {
			t.Error("what an earlier run left is there")
		}
		cancel()
		if err := <-end; err != nil {
			t.Error(err)
		}
	})
}

func TestWireBreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newParty(t, 1, nil)
		p.after(time.Second, 0)
		p.wires[0].broken = errors.New("the cable is broken")
		_ = p.wires[0].Close()
		if err := <-p.ends[0]; err == nil || !strings.Contains(err.Error(), "cannot receive on eth0: the cable is broken") {
			t.Errorf("it ends with %v", err)
		}
		p.after(0)
	})
}

// TestLinkGone: a wire of a link that is another now is no wire; who holds on
// to it would be active beside another.
func TestLinkGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newParty(t, 2, nil)
		p.after(time.Second, 0)
		p.hub.mu.Lock()
		p.wires[0].gone, p.wires[0].cut = true, true
		p.hub.mu.Unlock()
		if err := <-p.ends[0]; !errors.Is(err, errLinkGone) {
			t.Errorf("it ends with %v", err)
		}
		p.after(time.Second, 1)
		p.cancels[1]()
		if err := <-p.ends[1]; err != nil {
			t.Error(err)
		}
	})
}

// TestLinkOfABackupGone: it hears nobody, and nobody hears it, but the addresses could be put on a new link of that name.
func TestLinkOfABackupGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newParty(t, 2, nil)
		p.after(time.Second, 0)
		p.hub.mu.Lock()
		p.wires[1].gone, p.wires[1].cut = true, true
		p.hub.mu.Unlock()
		if err := <-p.ends[1]; !errors.Is(err, errLinkGone) {
			t.Errorf("it ends with %v", err)
		}
		if told := p.hands[1].announced; len(told) > 0 {
			t.Errorf("it has led the neighbours away from the active router after %v", told)
		}
		p.cancels[0]()
		if err := <-p.ends[0]; err != nil {
			t.Error(err)
		}
	})
}

// TestOwnAddressMoves: a router ends when the machine's own address is on another link than
// its wire, the active one soon and a backup when it tries to take over.
func TestOwnAddressMoves(t *testing.T) {
	// Every machine has this one, and not on a link of that name. Nothing is put anywhere.
	moved := machine{link: "eth0-of-old", source: netip.MustParseAddr("127.0.0.1")}.Take()
	if !errors.Is(moved, errMoved) {
		t.Fatalf("it says %v", moved)
	}
	for _, first := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			p := newParty(t, 2, nil)
			<-time.After(first)
			p.hands[0].say(moved, nil)
			select {
			case err := <-p.ends[0]:
				if !errors.Is(err, errMoved) {
					t.Errorf("it ends with %v", err)
				}
			case <-time.After(time.Minute):
				t.Error("it goes on")
				p.cancels[0]()
			}
			p.after(time.Second, 1)
			p.cancels[1]()
			if err := <-p.ends[1]; err != nil {
				t.Error(err)
			}
		})
	}
}

// TestChangesAreBounded: what a status remembers does not grow.
func TestChangesAreBounded(t *testing.T) {
	bubble(t, 2, nil, func(p *party) {
		p.after(time.Second, 0)
		for i := range 100 {
			if err := p.runners[i%2].Move(p.t.Context(), addr(byte((i+1)%2+1))); err != nil {
				t.Fatal(err)
			}
		}
		s := p.runners[0].Status()
		if len(s.Changes) != maxChanges || s.Transitions != 102 || len(p.changes) != 102 {
			t.Errorf("%d changes of %d, %d told", len(s.Changes), s.Transitions, len(p.changes))
		}
		if diff := compare(p.changes[102-maxChanges:], s.Changes); diff != "" {
			t.Error(diff)
		}
		if last := s.Changes[maxChanges-1]; last.At != s.Since || last.Reason != s.Reason || last.To != s.State {
			t.Errorf("the last is %+v, the status %+v", last, s)
		}
	})
}
