package endpoint

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/ledger"
	"kuorum/internal/vrrp"
)

func testVIP() VIP {
	return VIP{
		Address: "198.18.0.254", Own: "198.18.0.11", Peers: []string{"198.18.0.12", "198.18.0.13"},
		Rank: 1, ID: 51, Interval: cluster.Duration(100 * time.Millisecond),
	}
}

func TestVIPValidate(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*VIP)
		want   string // empty: it is valid
	}{
		"as it is":          {func(*VIP) {}, ""},
		"alone":             {func(v *VIP) { v.Peers, v.Rank = nil, 0 }, ""},
		"no address":        {func(v *VIP) { v.Address = "" }, "vip.address"},
		"own is no address": {func(v *VIP) { v.Own = "cp1" }, "vip.own"},
		"a peer is none":    {func(v *VIP) { v.Peers[1] = "cp3" }, "vip.peers[1]"},
		"itself as a peer":  {func(v *VIP) { v.Peers[1] = v.Own }, "this machine itself"},
		"two of IPv4":       {func(v *VIP) { v.IPv6 = netip.MustParseAddr("198.18.0.253") }, "vip.ipv6"},
		"no id":             {func(v *VIP) { v.ID = 0 }, "vip.id: 0"},
		"too high an id":    {func(v *VIP) { v.ID = 256 }, "vip.id: 256"},
		"an odd interval":   {func(v *VIP) { v.Interval = cluster.Duration(15 * time.Millisecond) }, "interval"},
	} {
		t.Run(name, func(t *testing.T) {
			v := testVIP()
			tt.change(&v)
			err := v.validate()
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}

func TestVIPIs(t *testing.T) {
	v := testVIP()
	for address, want := range map[string]bool{"198.18.0.254:6443": true, "198.18.0.11:6443": false, "198.18.0.254": false} {
		if got := v.is(address); got != want {
			t.Errorf("%s: %v", address, got)
		}
	}
	if none := (*VIP)(nil); none.is("198.18.0.254:6443") {
		t.Error("a balancer without a virtual IP has one")
	}
}

// A machine is impaired until its balancer has found an API server, and again when
// it has found none for half a second: a shorter darkness moves nothing. One that was cut
// off from the others is impaired at once, and for a second after that.
func TestKeeperFollowsTheBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(testVIP(), slog.New(slog.DiscardHandler))
		start := time.Now()
		dark := func(at time.Duration) bool {
			return at < time.Second || at >= 2*time.Second && at < 2400*time.Millisecond || at >= 3*time.Second && at < 5*time.Second
		}
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		apart := func(at time.Duration) bool { return at >= 6*time.Second && at < 6300*time.Millisecond }
		go k.follow(ctx, func() outlook {
			return outlook{lit: !dark(time.Since(start)), reach: map[bool]reach{true: reachFew}[apart(time.Since(start))]}
		})
		for _, step := range []struct {
			at   time.Duration
			want bool
		}{
			{900 * time.Millisecond, true},
			{1100 * time.Millisecond, false},
			{2300 * time.Millisecond, false},
			{3400 * time.Millisecond, false},
			{3600 * time.Millisecond, true},
			{5100 * time.Millisecond, false},
			{6100 * time.Millisecond, true},
			{7200 * time.Millisecond, true},
			{7400 * time.Millisecond, false},
		} {
			synctest.Sleep(step.at - time.Since(start))
			k.mu.Lock()
			got := k.impaired
			k.mu.Unlock()
			if got != step.want {
				t.Errorf("after %v impaired is %v", step.at, got)
			}
		}
		<-ctx.Done()
		synctest.Wait()
	})
}

// TestKeeperWithALongInterval: the others may take the address two intervals after a cut, and say so once in an interval.
func TestKeeperWithALongInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testVIP()
		cfg.Interval = cluster.Duration(5 * time.Second)
		k, start := newKeeper(cfg, slog.New(slog.DiscardHandler)), time.Now()
		go k.follow(t.Context(), func() outlook {
			return outlook{lit: true, reach: map[bool]reach{true: reachFew}[time.Since(start) < 11*time.Second]}
		})
		for _, step := range []struct {
			second time.Duration
			want   bool
		}{{9, false}, {10, true}, {25, true}, {27, false}} {
			synctest.Sleep(step.second*time.Second - time.Since(start))
			k.mu.Lock()
			if k.impaired != step.want {
				t.Errorf("after %d s impaired is %v", step.second, k.impaired)
			}
			k.mu.Unlock()
		}
	})
}

// TestSideWithoutQuorumIsTheMinority, however many servers it has, and though they answer from their caches. An election makes none.
func TestSideWithoutQuorumIsTheMinority(t *testing.T) {
	for r, want := range map[reach][2]vrrp.Side{
		reachAll:  {vrrp.Neither, vrrp.Neither},
		reachMost: {vrrp.Majority, vrrp.Minority},
		reachSome: {vrrp.Neither, vrrp.Minority},
	} {
		synctest.Test(t, func(t *testing.T) {
			k, o := newKeeper(testVIP(), slog.New(slog.DiscardHandler)), outlook{lit: true, reach: r, works: time.Now()}
			go k.follow(t.Context(), func() outlook { return o })
			var got [2]vrrp.Side
			for i := range got {
				synctest.Sleep(3 * time.Second)
				k.mu.Lock()
				got[i] = k.stands
				k.mu.Unlock()
			}
			if got != want {
				t.Errorf("with the reach %v its sides after 3 and 6 s are %v, want %v", r, got, want)
			}
		})
	}
}

func TestWhenClientsAreCalled(t *testing.T) {
	// A letter a second: the reach is all, most, some or few, in capitals when an API server says that it is ready.
	reaches := map[rune]reach{'a': reachAll, 'm': reachMost, 's': reachSome, 'f': reachFew}
	for seconds, want := range map[string][]int{
		"ASsSsSsSsSsSsSsSsSsSs": {7},
		"ASFFFFFFFF":            {7},
		"ASMMMMMMMM":            nil,
		"ASSsssssssss":          nil,
		"ASssssssssSS":          {10},
		"ASSSSSSSssssSS":        {7, 12},
		"ASSSSSSSASSSSSSS":      {7, 15},
	} {
		var c caller
		var o outlook
		var got []int
		for i, letter := range seconds {
			now := time.Unix(int64(i), 0)
			if o.reach = reaches[unicode.ToLower(letter)]; unicode.IsUpper(letter) {
				o.works = now
			}
			if c.due(now, o) {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: after %v seconds, want %v", seconds, got, want)
		}
	}
}

func TestKeeperWithoutRouter(t *testing.T) {
	k := newKeeper(testVIP(), slog.New(slog.DiscardHandler))
	for _, request := range []*http.Request{
		httptest.NewRequest(http.MethodGet, VIPPath, nil),
		httptest.NewRequest(http.MethodPost, MovePath+"?to=198.18.0.12", nil),
		httptest.NewRequest(http.MethodPost, MovePath+"?to=cp2", nil),
	} {
		w := httptest.NewRecorder()
		if request.Method == http.MethodGet {
			k.tell(w, request)
		} else {
			k.orders().ServeHTTP(w, request)
		}
		if w.Code != http.StatusServiceUnavailable && w.Code != http.StatusConflict {
			t.Errorf("%s %s answers %d", request.Method, request.URL, w.Code)
		}
	}
	changed := testVIP()
	changed.Peers, changed.Rank = changed.Peers[:1], 0
	if err := k.replace(changed); err != nil || len(k.config().Peers) != 1 {
		t.Errorf("replacing the peers: %v, %v", err, k.config())
	}
}

// lonely is the wire of a router whose test says what it hears.
type lonely struct {
	heard  chan vrrp.Packet
	closed chan struct{}
}

func (*lonely) Send([]byte, netip.Addr) error { return nil }

func (*lonely) Unread() bool { return false }

func (l *lonely) Receive() (vrrp.Packet, error) {
	select {
	case p := <-l.heard:
		return p, nil
	case <-l.closed:
		return vrrp.Packet{}, net.ErrClosed
	}
}

func (l *lonely) Close() error {
	close(l.closed)
	return nil
}

// pocket holds an address that is no machine's.
type pocket struct {
	mu      sync.Mutex
	here    bool
	refuses int // so many times to take it
}

func (p *pocket) Take() error {
	if p.refuses > 0 {
		p.refuses--
		return errors.New("no such link")
	}
	return p.set(true)
}

func (p *pocket) GiveUp() error   { return p.set(false) }
func (p *pocket) Announce() error { return nil }

func (p *pocket) set(here bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.here = here
	return nil
}

func (p *pocket) holds() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.here
}

// notes is a tickler that keeps account.
type notes struct {
	holder *pocket
	mu     sync.Mutex
	sent   map[netip.AddrPort]int
	from   netip.AddrPort
	here   bool // the address was, when the first was sent
}

func (n *notes) Tickle(from, to netip.AddrPort) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.sent) == 0 {
		n.here = n.holder.holds()
	}
	n.sent[to]++
	n.from = from
	return nil
}

func (*notes) Close() error { return nil }

// expect is that client alone, four times since the last time.
func (n *notes) expect(t *testing.T, after string, from netip.AddrPort, here bool, client netip.AddrPort) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.from != from || n.here != here || len(n.sent) != 1 || n.sent[client] != 4 {
		t.Errorf("after %s: from %s to %v, it is here: %v", after, n.from, n.sent, n.here)
	}
	clear(n.sent)
}

// stub closes like a connection, and notes whether the address was here still.
type stub struct {
	holder *pocket
	closed chan bool
}

func (s stub) Close() error {
	s.closed <- s.holder.holds()
	return nil
}

// TestClientsWhenTheAddressTurns: when the address comes the clients of the peers
// are tickled, and not our own; when it has gone our own are closed, and tickled.
func TestClientsWhenTheAddressTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(testVIP(), slog.New(slog.DiscardHandler))
		k.fronts = []netip.AddrPort{netip.MustParseAddrPort("198.18.0.254:6443")}
		router, err := k.config().router()
		if err != nil {
			t.Fatal(err)
		}
		router.Interface = "eth0"
		wire, holder := &lonely{make(chan vrrp.Packet, 1), make(chan struct{})}, &pocket{}
		if k.runner, err = vrrp.New(router, wire, holder, k.note, nil); err != nil {
			t.Fatal(err)
		}
		out := &notes{holder: holder, sent: map[netip.AddrPort]int{}}
		k.open = func() tickler { return out }
		own := stub{holder, make(chan bool, 1)}
		theirs, mine := netip.MustParseAddrPort("192.0.2.1:40000"), netip.MustParseAddrPort("192.0.2.2:40000")
		k.others.Remember(router.Peers[0], []netip.AddrPort{theirs})

		ctx, cancel := context.WithCancel(t.Context())
		var all sync.WaitGroup
		all.Go(func() { k.react(ctx) })
		all.Go(func() {
			if err := k.runner.Run(ctx); err != nil {
				t.Error(err)
			}
		})
		<-time.After(100 * time.Millisecond) // it is a backup
		k.clients.Add(mine, own)
		synctest.Sleep(3 * time.Second)
		out.expect(t, "the address has come", k.fronts[0], true, theirs)
		if len(own.closed) != 0 {
			t.Error("the holder closes its own connections")
		}

		higher := vrrp.Advertisement{VRID: router.VRID, Priority: 255, Interval: time.Second, Addresses: router.Addresses}
		data, err := higher.Marshal(router.Peers[0], router.Source)
		if err != nil {
			t.Fatal(err)
		}
		wire.heard <- vrrp.Packet{From: router.Peers[0], To: router.Source, TTL: 255, Data: data}
		if here := <-own.closed; here {
			t.Error("our own connections are closed while the address is here still")
		}
		synctest.Sleep(2 * time.Second)
		out.expect(t, "the address has gone", k.fronts[0], false, mine)
		synctest.Sleep(3 * time.Second) // the first time may have been behind a cut
		out.expect(t, "the address has come again", k.fronts[0], true, theirs)
		cancel()
		all.Wait()
	})
}

// TestClientsOfAMinorityLookAgain: they are tickled when their server has lost the others, and not for as long as it has.
func TestClientsOfAMinorityLookAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(testVIP(), slog.New(slog.DiscardHandler))
		k.fronts = []netip.AddrPort{netip.MustParseAddrPort("198.18.0.254:6443")}
		out := &notes{holder: &pocket{}, sent: map[netip.AddrPort]int{}}
		k.open = func() tickler { return out }
		go k.react(t.Context())
		go k.follow(t.Context(), func() outlook { return outlook{lit: true, reach: reachFew} })
		<-time.After(300 * time.Millisecond)
		late := netip.MustParseAddrPort("192.0.2.2:40000")
		k.clients.Add(late, stub{out.holder, make(chan bool, 1)})
		synctest.Sleep(time.Minute)
		out.expect(t, "the others are lost", k.fronts[0], false, late)
	})
}

// TestRemembersTheAddress: each time that the address has come and gone is in the file,
// with the reason and the other router, the end of the balancer too; and none that it could
// not be taken.
func TestRemembersTheAddress(t *testing.T) {
	cfg := testVIP()
	cfg.History = filepath.Join(t.TempDir(), "vip.jsonl")
	synctest.Test(t, func(t *testing.T) {
		k := newKeeper(cfg, slog.New(slog.DiscardHandler))
		router, err := cfg.router()
		if err != nil {
			t.Fatal(err)
		}
		router.Interface = "eth0"
		wire := &lonely{make(chan vrrp.Packet, 1), make(chan struct{})}
		runner, err := vrrp.New(router, wire, &pocket{refuses: 1}, k.note, nil)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		over, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			k.remember(over)
		}()
		ran := make(chan error)
		go func() { ran <- runner.Run(ctx) }()
		<-time.After(3 * time.Second) // it has the address
		for _, priority := range []uint8{255, 0} {
			ad := vrrp.Advertisement{VRID: router.VRID, Priority: priority, Interval: router.Interval, Addresses: router.Addresses}
			data, err := ad.Marshal(router.Peers[0], router.Source)
			if err != nil {
				t.Fatal(err)
			}
			wire.heard <- vrrp.Packet{From: router.Peers[0], To: router.Source, TTL: 255, Data: data}
			<-time.After(router.Interval)
		}
		cancel()
		if err := <-ran; err != nil {
			t.Error(err)
		}
		close(over)
		<-done
	})
	changes, err := ledger.New[cluster.VIPChange](cfg.History, 0).All()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range changes {
		got = append(got, fmt.Sprintf("%s>%s %s: %s", c.From, c.To, c.Peer, c.Reason))
	}
	const peer = "198.18.0.12"
	want := []string{
		"backup>active : there is no active router",
		"active>backup " + peer + ": another router is active with priority 255, here it is 151",
		"backup>active " + peer + ": the active router resigned",
		"active>initialize : shut down",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
