package vrrp

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestEcho: it speaks when the router is late, for a while, and never for one that was stopped.
func TestEcho(t *testing.T) {
	const ms = time.Millisecond
	word := order{Sent: []Sent{{Data: []byte("alive"), To: addr(2)}}, Interval: interval}
	for name, c := range map[string]struct {
		spoke   []time.Duration // the router, after the order
		hush    time.Duration
		stopped bool
		want    []time.Duration
	}{
		"the router is well":      {[]time.Duration{100 * ms, 200 * ms, 300 * ms}, 310 * ms, false, nil},
		"it is a little late":     {[]time.Duration{130 * ms, 250 * ms}, 310 * ms, false, nil},
		"it is late":              {[]time.Duration{100 * ms, 500 * ms}, 600 * ms, false, []time.Duration{250 * ms, 350 * ms, 450 * ms}},
		"it gives up":             {nil, 160 * ms, false, []time.Duration{150 * ms}},
		"somebody has stopped it": {nil, time.Second, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start, got := time.Now(), []time.Duration(nil)
				e := echo{
					stopped: func() bool { return c.stopped },
					speak: func(what []Sent) error {
						if len(what) != 1 || what[0].To != addr(2) {
							t.Errorf("it says %v", what)
						}
						got = append(got, time.Since(start))
						return nil
					},
					router: func() (time.Duration, error) {
						last := time.Duration(0)
						for _, at := range c.spoke {
							if at <= time.Since(start) {
								last = at
							}
						}
						return time.Since(start) - last, nil
					},
				}
				orders := make(chan order)
				time.AfterFunc(0, func() { orders <- word })
				time.AfterFunc(c.hush, func() { orders <- order{} })
				time.AfterFunc(2*time.Second, func() { close(orders) })
				if err := e.run(orders); err != nil || !slices.Equal(got, c.want) {
					t.Errorf("it spoke after %v, want %v; %v", got, c.want, err)
				}
			})
		})
	}
}

// TestEchoEnds: a router that hangs for long shall lose its addresses, and so shall one that stood still, alone or with
// all of its machine, until it speaks itself.
func TestEchoEnds(t *testing.T) {
	now, heard, spoke, stopped := moment(0), moment(0), 0, false
	e := echo{
		stopped: func() bool { return stopped }, speak: func([]Sent) error { spoke++; return nil },
		router: func() (time.Duration, error) { return now.Sub(heard), nil },
	}
	after := func(name string, passes, step time.Duration, want int) {
		t.Helper()
		spoke = 0
		for end := now.Add(passes); now.Before(end); {
			now = now.Add(step)
			if err := e.repeat(now); err != nil {
				t.Fatal(err)
			}
		}
		if spoke != want {
			t.Errorf("%s: it spoke %d times, want %d", name, spoke, want)
		}
	}
	const ms = time.Millisecond
	e.heed(order{Sent: []Sent{{To: addr(2)}}, Interval: interval}, now)
	after("the router hangs", time.Minute, 10*ms, int(patience/interval)-1)
	heard = now
	after("it is back, and late", time.Second, 10*ms, 9)
	after("all stand still, for less than backups wait", 240*ms, 240*ms, 1)
	after("and then for as long", 300*ms, 300*ms, 0)
	heard = now
	after("the router has spoken", 100*ms, 10*ms, 0)
	after("all stand still for a moment", 190*ms, 190*ms, 1)
	heard = now
	after("all stand still", time.Second, time.Second, 0)
	after("and go on", time.Second, 10*ms, 0)
	heard, stopped = now, true
	after("it is stopped", time.Second, 10*ms, 0)
	stopped = false
	after("and goes on", time.Second, 10*ms, 0)
}

// TestLateActive: a router that was late keeps the addresses if another process has spoken for it.
func TestLateActive(t *testing.T) {
	r := newActive()
	if r.silent(moment(interval)) || !r.silent(moment(900*time.Millisecond)) {
		t.Error("it is silent after more than an interval")
	}
	r.spoken(moment(850*time.Millisecond), moment(900*time.Millisecond))
	if got := words(r.timer(moment(900 * time.Millisecond))); got != "send" || r.state != Active {
		t.Errorf("it does %q and is %s", got, r.state)
	}
	r.spoken(time.Time{}, moment(2*time.Second))
	if got := words(r.timer(moment(2 * time.Second))); got != "give up, backup" {
		t.Errorf("when nobody has spoken for it, it does %q", got)
	}
}

// TestUnreadBackup: what has come in counts before the timer, but not for ever.
func TestUnreadBackup(t *testing.T) {
	r := newRouter()
	if r.unread(moment(interval)) {
		t.Error("it waits before it has to")
	}
	for at := 340 * time.Millisecond; at < patience; at += interval / 10 {
		if !r.unread(moment(at)) {
			t.Fatalf("it takes over after %v, and has not read all", at)
		}
	}
	if r.unread(moment(patience + interval)) {
		t.Error("it waits for ever")
	}
}

// second is a Repeater that remembers.
type second struct{ did []string }

func (s *second) note(what string) {
	if len(s.did) == 0 || s.did[len(s.did)-1] != what {
		s.did = append(s.did, what)
	}
}

func (s *second) Say(sent []Sent, every time.Duration) {
	if len(sent) == 1 && sent[0].To == addr(2) && every == interval {
		s.note("say")
	}
}
func (s *second) Hush()         { s.note("hush") }
func (*second) Said() time.Time { return time.Time{} }
func (s *second) Close() error  { s.note("close"); return nil }

// TestSecond: it is told what the active router says, and to be silent before the addresses go.
func TestSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, cfg := &second{}, newConfig()
		cfg.Source, cfg.Peers = addr(1), nil
		cfg.Peers = append(cfg.Peers, addr(2))
		h := &hub{wires: map[netip.Addr]*hubWire{}}
		r, err := New(cfg, h.wire(addr(1)), &hand{start: time.Now()}, nil, s)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := r.Run(ctx); err != nil {
			t.Fatal(err)
		}
		if want := []string{"say", "hush", "close"}; !slices.Equal(s.did, want) {
			t.Errorf("it was told %q, want %q", s.did, want)
		}
	})
}

func TestStamp(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "stamps"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := stamp(file, routerAt); err != nil {
		t.Fatal(err)
	}
	if ago, err := age(file, routerAt); err != nil || ago < 0 || ago > time.Minute {
		t.Errorf("it is %v old; %v", ago, err)
	}
	if ago, err := age(file, repeaterAt); err != nil || ago >= 0 {
		t.Errorf("what was never said is %v old; %v", ago, err)
	}
}
