package etcd

import (
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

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

func TestWhoIsLost(t *testing.T) {
	peers := []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:2379"), netip.MustParseAddrPort("10.0.0.2:2379"), netip.MustParseAddrPort("10.0.0.9:2379")}
	members := func() []netip.AddrPort { return peers[:2] }
	// Looks are half a second apart. Each has two members and a stranger: + answers, - is silent, . has no connection.
	for name, c := range map[string]struct {
		looks string
		want  []netip.AddrPort
	}{
		"for a second":              {"-+. -+. -+.", peers[:1]},
		"for less":                  {"++. -+. -+.", nil},
		"now and then":              {"-+. ++. -+. -+.", nil},
		"on new connections":        {"-+. .+. -+. -+.", nil},
		"all":                       {"--. --. --.", nil},
		"all, and then one is back": {"--. --. +-.", peers[1:2]},
		"the only one":              {"-.. -.. -..", nil},
		"a stranger":                {"++- ++- ++-", nil},
		"all but a stranger":        {"--+ --+ --+", nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			var got []netip.AddrPort
			seen := silent{}
			for look := range strings.FieldsSeq(c.looks) {
				answers := map[netip.AddrPort]bool{}
				for i, sign := range look {
					if sign != '.' {
						answers[peers[i]] = sign == '+'
					}
				}
				got = append(got, seen.lost(answers, time.Second, members)...)
				<-time.After(time.Second / 2)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("silent, %s: %v are lost, want %v", name, got, c.want)
			}
		})
	}
}

func TestMembersByName(t *testing.T) {
	w := SilenceWatch{Patience: time.Minute}
	got := w.resolve(t.Context(), hostsByPort([]string{"https://10.0.0.1:2379", "https://localhost:12379", "https://[fd00::1]:2379", "https://10.0.0.2"}))
	slices.SortFunc(got, netip.AddrPort.Compare)
	want := []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:2379"), netip.MustParseAddrPort("127.0.0.1:12379")}
	if !slices.Equal(slices.Compact(got), want) {
		t.Errorf("members are at %v", got)
	}
}
