package etcd

import (
	"net/netip"
	"net/url"
	"slices"
	"testing"
	"time"
)

// TestOneSlowLookIsNoReasonToRest: a leader that had to wait for a processor would miss the next break.
func TestOneSlowLookIsNoReasonToRest(t *testing.T) {
	t.Parallel()
	var p pace
	var rests []int64
	for _, took := range []time.Duration{1, 1, 30, 1, 10, 10, 100, 100} {
		rests = append(rests, p.rest(took*time.Millisecond).Milliseconds())
	}
	if want := []int64{0, 50, 50, 50, 50, 500, 500, 2000}; !slices.Equal(rests, want) {
		t.Errorf("it rests for %v ms, want %v", rests, want)
	}
}

func TestFlaps(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		reached string // once a second: + a quorum, - none
		told    []int  // in which seconds
	}{
		"always":           {"++++++++++", nil},
		"never":            {"----------", nil},
		"twice":            {"-+-+++++++", nil},
		"every second":     {"-+-+-+-+-+-+", []int{5, 11}},
		"gone in the end":  {"-+-+-", nil},
		"long breaks":      {"----+----+----+", []int{14}},
		"once in a moment": {"-++++++++++-++++++++++-+++", nil},
	} {
		var f flaps
		var told []int
		start := time.Now()
		for second, mark := range c.reached {
			if f.see(start.Add(time.Duration(second)*time.Second), mark == '+') {
				told = append(told, second)
			}
		}
		if !slices.Equal(told, c.told) {
			t.Errorf("%s: told in %v, want %v", name, told, c.told)
		}
	}
}

func TestYield(t *testing.T) {
	t.Parallel()
	servers := startCluster(t, 3, "--unsafe-no-fsync")
	now := waitHealthy(t, servers[0])
	i := slices.IndexFunc(servers, func(s *server) bool { return waitHealthy(t, s).ID == now.Leader })
	leader, heir, other := servers[i], servers[(i+1)%3], servers[(i+2)%3]
	for name, c := range map[string]struct {
		asked  *server
		heirs  []netip.Addr
		expect string
	}{
		"a follower has nothing to give": {other, []netip.Addr{address(t, heir)}, ""},
		"nobody answers":                 {leader, nil, ""},
		"only itself":                    {leader, []netip.Addr{address(t, leader)}, ""},
	} {
		if got, _, err := dialTo(t, nil, c.asked).Yield(within(t, patience), c.heirs); err != nil || got != c.expect {
			t.Errorf("%s: the heir is %q, %v", name, got, err)
		}
	}
	got, term, err := dialTo(t, nil, leader).Yield(within(t, patience), []netip.Addr{address(t, heir)})
	if err != nil || got != heir.name || term != now.Term+1 {
		t.Errorf("%s leads in term %d (%v), not %s in the next after %d", got, term, err, heir.name, now.Term)
	}
	if s := waitHealthy(t, heir); s.Leader != s.ID {
		t.Errorf("%s was to lead, and follows %s", heir.name, s.Leader)
	}
}

func address(t *testing.T, s *server) netip.Addr {
	t.Helper()
	u, err := url.Parse(s.peer)
	if err != nil {
		t.Fatal(err)
	}
	return netip.MustParseAddr(u.Hostname())
}
