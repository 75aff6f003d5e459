package tickle

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

func client(n int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}), 40000)
}

func compare(want, got []netip.AddrPort) string {
	if len(want)+len(got) == 0 {
		return ""
	}
	text := cmp.Transformer("text", netip.AddrPort.String)
	got = slices.Clone(got)
	slices.SortFunc(got, netip.AddrPort.Compare)
	return cmp.Diff(want, got, text)
}

// closer counts.
type closer struct{ closed int }

func (c *closer) Close() error {
	c.closed++
	return errors.New("closed before")
}

func TestClientsComeAndGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClients()
		var first, second closer
		leave := c.Add(client(1), &first)
		again := c.Add(client(1), &second) // the first has ended, and nobody has noticed yet
		before := c.Wait(t.Context(), 0)
		leave()
		after := c.Wait(t.Context(), before.Version)
		if diff := compare([]netip.AddrPort{client(1)}, after.Clients); diff != "" || after.Version == before.Version {
			t.Errorf("version %d after %d\n%s", after.Version, before.Version, diff)
		}
		leave()
		closed := c.Close()
		if diff := compare([]netip.AddrPort{client(1)}, closed); diff != "" || first.closed != 0 || second.closed != 1 {
			t.Errorf("closed the first %d times, the second %d times\n%s", first.closed, second.closed, diff)
		}
		again()
		if left := c.Wait(t.Context(), after.Version); len(left.Clients) != 0 || len(c.Close()) != 0 {
			t.Errorf("there are %v", left.Clients)
		}
	})
}

// TestWhenChangesAreTold: a client that the others do not know of yet hangs if this machine fails. One that has gone
// costs them a packet.
func TestWhenChangesAreTold(t *testing.T) {
	const ms, never = time.Millisecond, time.Hour
	for name, tc := range map[string]struct {
		comes, goes, asksFor, want time.Duration
		clients                    int
	}{
		"nothing":                  {never, never, never, Patience, 1},
		"who asks has gone":        {never, never, time.Second, time.Second, 1},
		"one comes":                {100 * ms, never, never, 100 * ms, 2},
		"soon after the last list": {ms, never, never, 10*ms + 20*time.Microsecond, 2},
		"one goes":                 {never, 100 * ms, never, 150 * ms, 0},
		"one goes, another comes":  {120 * ms, 100 * ms, never, 120 * ms, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := NewClients()
			leave := c.Add(client(1), &closer{})
			known, start := c.Wait(t.Context(), 0), time.Now()
			time.AfterFunc(tc.comes, func() { c.Add(client(2), &closer{}) })
			time.AfterFunc(tc.goes, leave)
			ctx, cancel := context.WithTimeout(t.Context(), tc.asksFor)
			defer cancel()
			if l := c.Wait(ctx, known.Version); time.Since(start) != tc.want || len(l.Clients) != tc.clients {
				t.Errorf("%s: %d clients after %v, want %d after %v", name, len(l.Clients), time.Since(start), tc.clients, tc.want)
			}
		})
	}
}

// TestManyClients: the list ends somewhere, and takes longer the longer it is.
func TestManyClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClients()
		for n := range MaxClients + 100 {
			c.Add(client(n), &closer{})
		}
		start := time.Now()
		l := c.Wait(t.Context(), 0)
		if took := time.Since(start); len(l.Clients) != MaxClients || took != rest+MaxClients*restEach {
			t.Errorf("after %v there are %d", took, len(l.Clients))
		}
	})
}

// TestVersionsDiffer between a process and the next one.
func TestVersionsDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := NewClients().Wait(t.Context(), 0)
		if l := NewClients().Wait(t.Context(), old.Version); l.Version == old.Version {
			t.Errorf("version %d twice", l.Version)
		}
	})
}
