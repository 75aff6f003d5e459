package loadbalancer

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
)

// memory is a Book.
type memory struct {
	changes []cluster.VIPChange
	err     error
}

func (m *memory) Add(c cluster.VIPChange) error {
	if m.err == nil {
		m.changes = append(m.changes, c)
	}
	return m.err
}

func (m *memory) All() ([]cluster.VIPChange, error) { return slices.Clone(m.changes), nil }

// machine is one with a keepalived.
type machine struct {
	*Watch
	book    *memory
	here    bool
	haproxy atomic.Pointer[error]
}

var lb1, lb2 = netip.MustParseAddr("198.18.0.41"), netip.MustParseAddr("198.18.0.42")

func newMachine(t *testing.T) *machine {
	t.Helper()
	m := &machine{book: &memory{}}
	m.haproxy.Store(new(error))
	m.Watch = &Watch{
		Router:  Router{Address: netip.MustParseAddr("198.18.0.254"), Self: lb1, Peers: []netip.Addr{lb2}, Yield: filepath.Join(t.TempDir(), "yield")},
		Here:    func(netip.Addr) (bool, error) { return m.here, nil },
		Reaches: func(context.Context) error { return *m.haproxy.Load() },
		Book:    m.book, Log: slog.New(slog.DiscardHandler),
	}
	return m
}

// reasons are those of the changes that are written down.
func (m *machine) reasons() []string {
	var all []string
	for _, c := range m.book.changes {
		all = append(all, strings.Join([]string{c.From, c.To, c.Reason, c.Peer}, "|"))
	}
	return all
}

func (m *machine) yields(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(m.Router.Yield)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// TestWatchTellsWhatIs: each change is written down once, with what can be said of it.
func TestWatchTellsWhatIs(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, end := context.WithCancel(t.Context())
		go m.Run(ctx)
		turn := func(here bool, haproxy error) cluster.VIPStatus {
			m.mu.Lock()
			m.here = here
			m.mu.Unlock()
			m.haproxy.Store(&haproxy)
			synctest.Sleep(time.Minute)
			return m.Status(ctx)
		}
		if s := turn(false, nil); s.State != cluster.VIPBackup || s.Holder != "" || s.Impaired || s.Priority != firstPriority {
			t.Errorf("at first %+v", s)
		}
		begun := time.Now()
		s := turn(true, nil)
		if s.State != cluster.VIPActive || s.Holder != lb1.String() || s.Since.Before(begun) || s.Since.After(begun.Add(watchEvery)) {
			t.Errorf("with the address %+v", s)
		}
		if s := turn(false, errors.New("refused")); s.State != cluster.VIPBackup || !s.Impaired || len(s.Changes) != 3 {
			t.Errorf("without HAProxy %+v", s)
		}
		turn(true, nil)
		turn(false, nil)
		end()
		synctest.Wait()
	})
	want := []string{
		"backup|backup|keepalived waits for it|", "backup|active|keepalived has taken it|",
		"active|backup|HAProxy reaches no API server: refused|", "backup|active|keepalived has taken it|", "active|backup|keepalived has given it up|",
	}
	if got := m.reasons(); !slices.Equal(got, want) {
		t.Errorf("written down is %q", got)
	}
}

// TestWatchGoesOn: the next agent finds what is written down, and adds nothing.
func TestWatchGoesOn(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	m.here = true
	before := m.Status(t.Context())
	next := newMachine(t)
	next.book, next.here = m.book, true
	next.Book = m.book
	if s := next.Status(t.Context()); s.State != cluster.VIPActive || !s.Since.Equal(before.Since) || len(m.book.changes) != 1 {
		t.Errorf("it was %+v and is %+v", before, s)
	}
}

// TestFullDiskHidesNoHolder: an error in the status would count as a machine that cannot have the address.
func TestFullDiskHidesNoHolder(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	m.book.err = errors.New("no room")
	for _, want := range []string{cluster.VIPActive, cluster.VIPBackup} {
		m.here = want == cluster.VIPActive
		if s := m.Status(t.Context()); s.Error != "" || s.State != want {
			t.Errorf("it is %s, and says %+v", want, s)
		}
	}
	m.book.err = nil
	m.Status(t.Context())
	if got := m.reasons(); !slices.Equal(got, []string{"backup|active|keepalived has taken it|", "active|backup|keepalived has given it up|"}) {
		t.Errorf("with room again the book has %q", got)
	}
}

// TestBootIsNoMove: the address has left hours ago, and not because HAProxy is only just starting.
func TestBootIsNoMove(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	m.book.changes = []cluster.VIPChange{{From: cluster.VIPBackup, To: cluster.VIPActive}}
	m.haproxy.Store(new(errors.New("connection refused")))
	m.Status(t.Context())
	if got := m.reasons(); !slices.Equal(got[1:], []string{"backup|backup|keepalived waits for it|"}) {
		t.Errorf("written down is %q", got)
	}
}

// TestHandoverIsNamed: an order is the reason of the change that follows it, at both.
func TestHandoverIsNamed(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	m.here = true
	m.Status(t.Context())
	refused := errors.New("nobody took it")
	h := Handover{From: lb1, To: lb2}
	err := m.Leave(t.Context(), h, func(ctx context.Context) error {
		if m.yields(t) != "1" {
			t.Errorf("keepalived reads %q", m.yields(t))
		}
		m.here = false
		m.Status(ctx)
		return m.Leave(ctx, h, func(context.Context) error {
			if m.yields(t) != "2" {
				t.Errorf("keepalived reads %q", m.yields(t))
			}
			return refused
		})
	})
	if !errors.Is(err, refused) || m.yields(t) != "0" {
		t.Errorf("the end is %v, and keepalived reads %q", err, m.yields(t))
	}
	m.Expect(Handover{From: lb2, To: lb1})
	m.here = true
	m.Status(t.Context())
	want := []string{"backup|active|keepalived has taken it|", "active|backup|handed over by order|", "backup|active|handed over by order|" + lb2.String()}
	if got := m.reasons(); !slices.Equal(got, want) {
		t.Errorf("written down is %q", got)
	}
}

// TestStopIsNamed by a holder alone: nobody looks any more when its keepalived has ended.
func TestStopIsNamed(t *testing.T) {
	t.Parallel()
	for here, want := range map[bool][]string{
		true:  {"backup|active|keepalived has taken it|", "active|backup|lb1 stops|"},
		false: {"backup|backup|keepalived waits for it|"},
	} {
		m := newMachine(t)
		m.here = here
		m.Stops(t.Context(), "lb1 stops")
		if got := m.reasons(); !slices.Equal(got, want) {
			t.Errorf("written down is %q, want %q", got, want)
		}
	}
}

// TestOldOrderIsNoReason: what happens long after an order is not its doing.
func TestOldOrderIsNoReason(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	synctest.Test(t, func(t *testing.T) {
		m.Status(t.Context())
		m.Expect(Handover{From: lb2, To: lb1})
		<-time.After(handoverCounts)
		m.here = true
		m.Status(t.Context())
	})
	if got := m.reasons(); !slices.Equal(got[1:], []string{"backup|active|keepalived has taken it|"}) {
		t.Errorf("written down is %q", got)
	}
}

// hanging is a Book on a disk that hangs.
type hanging struct {
	Book
	begun, over chan struct{}
}

func (h hanging) Add(cluster.VIPChange) error {
	close(h.begun)
	<-h.over
	return nil
}

// TestOrderEndsWhileTheDiskHangs, or keepalived would not take the address when its heir fails.
func TestOrderEndsWhileTheDiskHangs(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	disk := hanging{m.book, make(chan struct{}), make(chan struct{})}
	m.Book = disk
	recovers := time.AfterFunc(10*time.Second, func() { close(disk.over) })
	err := m.Leave(t.Context(), Handover{lb1, lb2}, func(ctx context.Context) error {
		go m.Status(ctx)
		<-disk.begun
		return nil
	})
	if !recovers.Stop() {
		t.Fatal("it has waited for the disk")
	}
	close(disk.over)
	if err != nil || m.yields(t) != "0" {
		t.Errorf("keepalived is told %s: %v", m.yields(t), err)
	}
}

// TestSecondAddressIsKept: keepalived is reloaded when that can help, and not all the time.
func TestSecondAddressIsKept(t *testing.T) {
	second := netip.MustParseAddr("2001:db8::fe")
	for name, c := range map[string]struct {
		first, second bool
		ipv6From      int   // seconds, as the next
		want          []int // reloads
	}{
		"a backup":            {},
		"a holder of both":    {first: true, second: true},
		"it lacks the second": {first: true, want: []int{2, 12}},
		"IPv6 comes back":     {first: true, ipv6From: 15, want: []int{15}},
	} {
		m, at := newMachine(t), 0
		var got []int
		m.Router.Second = second
		m.Here = func(a netip.Addr) (bool, error) { return a == second && c.second || a != second && c.first, nil }
		m.Reload = func() bool {
			if at >= c.ipv6From {
				got = append(got, at)
			}
			return at >= c.ipv6From
		}
		for ; at < 20; at++ {
			m.keepSecond(time.Unix(int64(at), 0))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: reloads after %v s, want %v", name, got, c.want)
		}
	}
}
