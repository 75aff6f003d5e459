package endpoint

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// fakePool has n backends named by their addresses.
func fakePool(n int) *pool {
	var cfg Config
	for i := range n {
		name := fmt.Sprint("s", i+1)
		cfg.Backends = append(cfg.Backends, Backend{name, name})
	}
	p := newPool(cfg.withDefaults(), uint(n)-1, slog.New(slog.DiscardHandler))
	p.waiting = nobody
	return p
}

// network plays that to the backends.
type network func(ctx context.Context, address string) (wire, error)

// connect is find for who can wait. ctx is the life of the relay.
func (p *pool) connect(ctx context.Context, by network) (l *link, err error) {
	found := make(chan struct{})
	p.find(func(address string, done func(wire, error)) func(error) {
		attempt, abort := context.WithCancelCause(ctx)
		go func() { done(by(attempt, address)) }()
		return abort
	}, nil, func(got *link, failure error) {
		l, err = got, failure
		close(found)
	})
	<-found
	return l, err
}

// deadWire leads nowhere.
type deadWire struct{ idle time.Duration }

func (*deadWire) Close() error                         { return nil }
func (*deadWire) Control(func(uintptr)) error          { return net.ErrClosed }
func (w *deadWire) KeepAlive(idle time.Duration) error { w.idle = idle; return nil }

func accept(context.Context, string) (wire, error) { return &deadWire{}, nil }

func (p *pool) connections() []int {
	var list []int
	for _, s := range p.status() {
		list = append(list, s.Connections)
	}
	return list
}

func TestConnectTriesEachBackendWithinBudget(t *testing.T) {
	for _, n := range []int{1, 2, 3, 7} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var tried []string
				p := fakePool(n)
				dial := func(ctx context.Context, address string) (wire, error) {
					mu.Lock()
					tried = append(tried, address)
					mu.Unlock()
					<-ctx.Done() // A machine without power.
					return nil, context.Cause(ctx)
				}
				start := time.Now()
				_, err := p.connect(t.Context(), dial)
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("error is %v", err)
				}
				if took := time.Since(start); took > dialBudget {
					t.Errorf("gave up after %v", took)
				}
				mu.Lock()
				defer mu.Unlock()
				slices.Sort(tried)
				if len(tried) != n || len(slices.Compact(tried)) != n {
					t.Errorf("tried %v, want each of %d once", tried, n)
				}
				if diff := cmp.Diff(make([]int, n), p.connections()); diff != "" {
					t.Errorf("connections left (-want +got):\n%s", diff)
				}
			})
		})
	}
}

func TestClientsArrivingTogetherSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := make(chan struct{})
		p := fakePool(3)
		dial := func(ctx context.Context, address string) (wire, error) {
			<-gate
			return accept(ctx, address)
		}
		var clients sync.WaitGroup
		for range 30 {
			clients.Go(func() {
				if _, err := p.connect(t.Context(), dial); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		close(gate)
		clients.Wait()
		if diff := cmp.Diff([]int{10, 10, 10}, p.connections()); diff != "" {
			t.Errorf("connections (-want +got):\n%s", diff)
		}
	})
}

func TestConnectionMadeWhileGoingDownIsNotUsed(t *testing.T) {
	var dialled []string
	p := fakePool(2)
	dial := func(ctx context.Context, address string) (wire, error) {
		dialled = append(dialled, address)
		if len(dialled) == 1 {
			for range 2 {
				p.record(ctx, p.members[0], result{verdict: silent, err: errors.New("frozen")})
			}
		}
		return accept(ctx, address)
	}
	conn, err := p.connect(t.Context(), dial)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"s1", "s2"}, dialled); diff != "" {
		t.Errorf("dialled (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]int{0, 1}, p.connections()); diff != "" {
		t.Errorf("connections (-want +got):\n%s", diff)
	}
	closeAll(conn, conn)
	if diff := cmp.Diff([]int{0, 0}, p.connections()); diff != "" {
		t.Errorf("connections after closing twice (-want +got):\n%s", diff)
	}
}

// swallows is a network in which s1 is a machine without power.
func swallows(ctx context.Context, address string) (wire, error) {
	if address == "s1" {
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	return accept(ctx, address)
}

func TestSlowBackendIsNotWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(2)
		p.turn = 1 // s1 is first
		start := time.Now()
		if _, err := p.connect(t.Context(), swallows); err != nil {
			t.Fatal(err)
		}
		if got := time.Since(start); got != slowDial {
			t.Errorf("connected after %v, want %v", got, slowDial)
		}
		synctest.Wait()
		if len(p.members[0].kick) != 1 {
			t.Error("the slow one is not checked")
		}
		if diff := cmp.Diff([]int{0, 1}, p.connections()); diff != "" {
			t.Errorf("connections (-want +got):\n%s", diff)
		}
	})
}

// Whoever ends the search finds nobody still searching: it would hold a shutdown up.
func TestConnectingEndsWithItsContext(t *testing.T) {
	for range 50 {
		synctest.Test(t, func(t *testing.T) {
			p := fakePool(3)
			dial := func(ctx context.Context, _ string) (wire, error) {
				<-ctx.Done()
				return nil, context.Cause(ctx)
			}
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(120*time.Millisecond, cancel)
			start := time.Now()
			if _, err := p.connect(ctx, dial); !errors.Is(err, context.Canceled) || time.Since(start) != 120*time.Millisecond {
				t.Errorf("ended after %v with %v", time.Since(start), err)
			}
			synctest.Wait()
			if diff := cmp.Diff([]int{0, 0, 0}, p.connections()); diff != "" {
				t.Errorf("connections (-want +got):\n%s", diff)
			}
		})
	}
}

// Who is connecting to the only machine there is, which has just lost its power,
// need not wait for the end of the attempt.
func TestConnectingEndsWhenTheBackendFalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(1)
		start := time.Now()
		time.AfterFunc(300*time.Millisecond, func() {
			p.record(t.Context(), p.members[0], result{verdict: lost, err: errLate})
		})
		if _, err := p.connect(t.Context(), swallows); err == nil {
			t.Fatal("connected")
		}
		if got := time.Since(start); got != 300*time.Millisecond {
			t.Errorf("gave up after %v", got)
		}
	})
}

// The machine of a backend that hangs is there: only those that do not answer at all say
// that this one may be cut off.
func TestOutlook(t *testing.T) {
	type backend struct {
		verdict verdict
		away    bool
	}
	fine, hangs, away := backend{verdict: ready}, backend{verdict: lost}, backend{lost, true}
	for name, c := range map[string]struct {
		backends []backend
		lit      bool
		reach    reach
	}{
		"all are well":          {[]backend{fine, fine, fine}, true, reachAll},
		"one of three is away":  {[]backend{fine, fine, away}, true, reachMost},
		"two of three hang":     {[]backend{fine, hangs, hangs}, true, reachAll},
		"two of three are away": {[]backend{fine, away, away}, true, reachFew},
		"one of two is away":    {[]backend{fine, away}, true, reachSome},
		"two of five are away":  {[]backend{fine, away, fine, away, fine}, true, reachMost},
		"nothing works":         {[]backend{hangs, hangs, away}, false, reachMost},
		"three of five are":     {[]backend{fine, away, away, away, fine}, true, reachFew},
		"a server alone":        {[]backend{fine}, true, reachAll},
	} {
		p := fakePool(len(c.backends))
		for i, m := range p.members {
			m.away.Store(c.backends[i].away)
			p.record(t.Context(), m, result{verdict: c.backends[i].verdict})
		}
		if o := p.outlook(); o.lit != c.lit || o.reach != c.reach {
			t.Errorf("%s: lit is %v, the reach is %v", name, o.lit, o.reach)
		}
	}
}

// Where an API server alone is frozen, or stops, its balancer still serves the connections that a move has left there.
func TestOutlookOnWhoIsAway(t *testing.T) {
	p := fakePool(4)
	p.members[1].away.Store(true)
	p.members[3].away.Store(true) // one packet was lost
	for i, v := range []verdict{lost, lost, refused, ready} {
		p.members[i].Address = fmt.Sprintf("198.18.0.%d:6444", i)
		p.record(t.Context(), p.members[i], judged(v))
	}
	if away := slices.Collect(maps.Keys(p.outlook().away)); fmt.Sprint(away) != "[198.18.0.1]" {
		t.Errorf("away are %v", away)
	}
}

func TestMajorityIsNotAssumed(t *testing.T) {
	p, cut := fakePool(3), time.Now()
	for _, m := range p.members {
		p.record(t.Context(), m, result{verdict: ready, begun: cut.Add(-time.Millisecond)})
	}
	p.members[0].away.Store(true)
	for i, v := range []verdict{lost, ready, ready} {
		if r := p.outlook().reach; r != reachSome {
			t.Errorf("after %d checks the reach is %v", i, r)
		}
		p.record(t.Context(), p.members[i], result{verdict: v, begun: cut})
	}
	if r := p.outlook().reach; r != reachMost {
		t.Errorf("two have answered since, and the reach is %v", r)
	}
}

func TestSuspectIsCheckedOnceAndPassedOver(t *testing.T) {
	broken := true
	p := fakePool(2)
	dial := func(ctx context.Context, address string) (wire, error) {
		if broken && address == "s1" {
			return nil, syscall.ECONNREFUSED
		}
		return accept(ctx, address)
	}
	for _, m := range p.members {
		p.record(t.Context(), m, result{verdict: ready, begun: time.Now()})
	}
	for range 5 {
		if _, err := p.connect(t.Context(), dial); err != nil {
			t.Fatal(err)
		}
	}
	if got := len(p.members[0].kick); got != 1 {
		t.Errorf("%d checks asked for, want 1", got)
	}
	if diff := cmp.Diff([]int{0, 5}, p.connections()); diff != "" {
		t.Errorf("connections (-want +got):\n%s", diff)
	}
	// Nothing but a check clears it.
	broken = false
	p.record(t.Context(), p.members[0], judged(ready))
	if _, err := p.connect(t.Context(), dial); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]int{1, 5}, p.connections()); diff != "" {
		t.Errorf("connections after the check (-want +got):\n%s", diff)
	}
}

// TestUnsteadyIsPassedOver: a server whose link comes and goes has the fewest connections
// each time it is back.
func TestUnsteadyIsPassedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(2)
		turn := func(v verdict) { p.record(t.Context(), p.members[0], judged(v)) }
		gets := func(want ...int) {
			t.Helper()
			if _, err := p.connect(t.Context(), accept); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(want, p.connections()); diff != "" {
				t.Errorf("connections (-want +got):\n%s", diff)
			}
		}
		p.record(t.Context(), p.members[1], judged(ready))
		turn(ready)
		turn(lost)
		gets(0, 1)
		gets(0, 2)
		turn(ready)
		gets(1, 2) // once is no habit
		<-time.After(2 * time.Second)
		p.record(t.Context(), p.members[1], judged(ready))
		turn(lost)
		turn(ready)
		gets(0, 3)
		p.record(t.Context(), p.members[1], judged(ill))
		gets(1, 3) // better than one that does not work
		gets(2, 3)
		gets(3, 3)
		gets(4, 3)
		p.record(t.Context(), p.members[1], judged(ready))
		<-time.After(unsteadyFor)
		gets(4, 4)
		gets(4, 5)
		gets(5, 5)
	})
}

// A server that has just started has the fewest connections, and its machine the most to do. One that was only away, or that
// a new balancer has not asked before, gets its share at once.
func TestNewServerSettlesFirst(t *testing.T) {
	for name, tt := range map[string]struct {
		before []verdict
		waits  bool
	}{
		"restarted":       {[]verdict{ready, refused, unready}, true},
		"rebooted":        {[]verdict{ready, lost, refused}, true},
		"first start":     {[]verdict{refused}, true},
		"first asked":     {nil, false},
		"away":            {[]verdict{ready, lost}, false},
		"without an etcd": {[]verdict{ready, ill}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := fakePool(2)
				p.record(t.Context(), p.members[1], judged(ready))
				p.members[1].load = 10
				for _, v := range append(tt.before, ready) {
					p.record(t.Context(), p.members[0], judged(v))
				}
				if m, _ := p.acquire(nil); (m == p.members[1]) != tt.waits {
					t.Errorf("the first client is led to %s", m.Name)
				}
				synctest.Sleep(settleFor)
				if m, _ := p.acquire(nil); m != p.members[0] {
					t.Errorf("a later one is led to %s", m.Name)
				}
			})
		})
	}
}

func TestRefusalAsksForSignOfLife(t *testing.T) {
	p := fakePool(1)
	l, err := p.connect(t.Context(), accept)
	if err != nil {
		t.Fatal(err)
	}
	p.record(t.Context(), p.members[0], result{verdict: refused})
	if got := l.wire.(*deadWire).idle; got != time.Second {
		t.Errorf("keep-alive starts after %v, want 1s", got)
	}
}

// TestStates: who waits for a change is told of each, at once, and of none after a while.
func TestStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := fakePool(2)
		first := p.states(t.Context(), 0)
		if first.Version == 0 || len(first.Backends) != 2 || first.Backends[0].State != Unknown {
			t.Fatalf("got %+v", first)
		}
		wait := func(since uint64, change func()) (States, time.Duration) {
			begin, told := time.Now(), make(chan States)
			go func() { told <- p.states(t.Context(), since) }()
			synctest.Wait()
			change()
			return <-told, time.Since(begin)
		}
		got, took := wait(first.Version, func() { p.record(t.Context(), p.members[1], result{verdict: ready}) })
		if took > 0 || got.Version == first.Version || got.Backends[1].State != Healthy {
			t.Errorf("after %v: %+v", took, got)
		}
		got, took = wait(got.Version, func() { p.record(t.Context(), p.members[1], result{verdict: ready}) })
		if took != StatesPatience {
			t.Errorf("the same verdict is told as a change, after %v: %+v", took, got)
		}
		got, took = wait(got.Version, func() { p.replace([]Backend{{"s1", "s1"}}, "") })
		if took > 0 || len(got.Backends) != 1 {
			t.Errorf("after %v: %+v", took, got)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		begin := time.Now()
		if again := p.states(ctx, got.Version); again.Version != got.Version || time.Since(begin) > 0 {
			t.Errorf("whoever has gone is kept for %v", time.Since(begin))
		}
		<-time.After(time.Nanosecond) // no two balancers start at the same one
		if other := fakePool(2).states(t.Context(), got.Version); other.Version == got.Version {
			t.Error("another process has the same version")
		}
	})
}
