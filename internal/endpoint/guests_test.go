package endpoint

import (
	"io"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/handover"
)

// door is a former holder, at which somebody is connected at times.
type door struct {
	barred time.Time // zero: it is open
	bars   int
}

func (*door) Stays() bool { return true }
func (d *door) Bar()      { d.barred, d.bars = time.Now(), d.bars+1 }
func (d *door) Unbar()    { d.barred = time.Time{} }

// The address goes only when nobody has been able to connect for partingTime; who came just before is served, with the door open.
func TestFormerHolderIsBarredBeforeItLeaves(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		from, until time.Duration // a client is connected
		bars        int
		ends        time.Duration
	}{
		"nobody is left":      {0, 0, 1, 100*ms + partingTime},
		"one stays for long":  {0, time.Second, 1, time.Second + partingTime},
		"one has just come":   {150 * ms, time.Second, 2, time.Second + partingTime},
		"one never has ended": {0, time.Hour, 0, handover.Window},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, start := new(door), time.Now()
				outlast(t.Context(), d, func(func(io.Closer)) int {
					if now := time.Since(start); now < tt.from || now >= tt.until {
						return 0
					}
					if !d.barred.IsZero() && time.Since(d.barred) > partingTime {
						t.Error("nobody can connect, and the address stays")
					}
					return 1
				})
				if took := time.Since(start); took != tt.ends || d.bars != tt.bars || tt.bars > 0 && time.Since(d.barred) != partingTime {
					t.Errorf("it leaves after %v and %d bars, the last at %v; want %v and %d", took, d.bars, d.barred.Sub(start), tt.ends, tt.bars)
				}
			})
		})
	}
}

// TestFormerHeirTellsWhomOthersServed: the address has come from a server that still has a client, and has moved on. Then that server is lost.
func TestFormerHeirTellsWhomOthersServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(testVIP(), slog.New(slog.DiscardHandler))
		k.fronts = []netip.AddrPort{netip.MustParseAddrPort("198.18.0.254:6443")}
		out := &notes{holder: &pocket{}, sent: map[netip.AddrPort]int{}}
		k.open = func() tickler { return out }
		client := netip.MustParseAddrPort("192.0.2.1:40000")
		k.others.Remember(netip.MustParseAddr("198.18.0.12"), []netip.AddrPort{client})
		go k.react(t.Context())
		k.passNoMore()
		synctest.Sleep(2 * time.Second)
		out.expect(t, "nothing is passed on any more", k.fronts[0], false, client)
	})
}

func TestWhichBalancerHangs(t *testing.T) {
	a := newAuthority(t)
	server := newAPIServer(t, a, "cp1")
	works := startBalancer(t, a, testConfig(a, server))
	works.await(Healthy, server)
	silent := func(front string, patience time.Duration) bool {
		return silentFront(t.Context(), netip.MustParseAddrPort(front), patience)
	}
	server.freeze()
	defer server.thaw()
	if silent(works.front, formerPatience) {
		t.Error("one hangs whose API servers do")
	}
	stands := localListener(t)
	if !silent(stands.Addr().String(), formerPatience/100) {
		t.Error("one does not hang whose kernel alone answers")
	}
	closeAll(stands)
	if silent(stands.Addr().String(), formerPatience) {
		t.Error("one hangs that has ended")
	}
}
