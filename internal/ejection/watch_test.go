package ejection

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// story is what the members a, b and c do with a probe that begins in each second: + they serve, - they fail,
// s they serve after 1.9 s, ? they never answer.
type story [3]string

// told runs a Watch through it, which probes twice a second. It returns what the kernel is told, and in which second.
func (s story) told(t *testing.T) string {
	began := time.Now()
	second := func() int { return int(time.Since(began) / time.Second) }
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(len(s[0]))*time.Second-time.Millisecond)
	defer cancel()
	var told []string
	Watch{
		Endpoints: []string{"a", "b", "c"}, Every: time.Second / 2, Log: slog.New(slog.DiscardHandler),
		Probe: func(ctx context.Context, endpoint string) error {
			member := endpoint[0] - 'a'
			sign := s[member][second()]
			takes := map[byte]time.Duration{'s': 1900 * time.Millisecond, '?': time.Hour}[sign]
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(takes + time.Duration(3-member)*time.Millisecond): // no two at the same time
			}
			if sign == '-' {
				return errors.New("no leader")
			}
			return nil
		},
		Refuse: func(_ context.Context, endpoints []string) error {
			told = append(told, fmt.Sprint(second(), endpoints))
			return nil
		},
	}.Run(ctx)
	return strings.Join(told, ", ")
}

func TestWhoIsEjected(t *testing.T) {
	for name, c := range map[string]struct {
		story story
		want  string
	}{
		"all serve":                {story{"++++++++++++", "++++++++++++", "++++++++++++"}, "5 []"}, // what an earlier agent may have left
		"one is parted":            {story{"+---++", "++++++", "++++++"}, "2 [a], 4 []"},
		"one is frozen":            {story{"+???++++", "++++++++", "++++++++"}, "3 [a], 6 []"},
		"one fails now and then":   {story{"+-+-+-", "++++++", "++++++"}, "5 []"},
		"one is slow":              {story{"+sssssss", "++++++++", "++++++++"}, "5 []"},
		"no quorum":                {story{"+?????", "+-----", "+-----"}, "5 []"},
		"after the election":       {story{"+???????", "+--+++++", "+--+++++"}, "4 [a]"},
		"through another election": {story{"+------", "+++-+++", "+++-+++"}, "2 [a]"},
		"then all probes fail":     {story{"+------", "+++----", "+++----"}, "2 [a], 4 []"},
		"one after the other":      {story{"+-----+++", "+++----++", "+++++++++"}, "2 [a], 4 [a b], 6 [b], 7 []"},
		"for long":                 {story{"+--------------", "+++++++++++++++", "+++++++++++++++"}, "2 [a], 7 [a], 12 [a]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := c.story.told(t); got != c.want {
				t.Errorf("%s: the kernel is told %q, want %q", name, got, c.want)
			}
		})
	}
}

func TestOneIsAlwaysLeft(t *testing.T) {
	endpoints, most := []string{"a", "b", "c"}, 0
	seen, random := newTally(len(endpoints)), rand.New(rand.NewPCG(1, 2))
	for range 100_000 {
		seen.add(result{random.IntN(len(endpoints)), random.IntN(2) == 0})
		most = max(most, len(seen.ejected(endpoints)))
	}
	if most != len(endpoints)-1 {
		t.Errorf("up to %d of %d were ejected at a time", most, len(endpoints))
	}
}

func TestResolve(t *testing.T) {
	f := Firewall{Lookup: net.DefaultResolver.LookupNetIP}
	for endpoint, want := range map[string]string{
		"https://10.0.0.1:2379": "10.0.0.1:2379", "https://localhost:12379": "127.0.0.1:12379", "https://[fd00::1]:2379": "", "https://10.0.0.2": "",
	} {
		if got, err := f.resolve(t.Context(), endpoint); (err != nil) != (want == "") || err == nil && got.String() != want {
			t.Errorf("%s is at %v (%v), want %q", endpoint, got, err, want)
		}
	}
}

func TestMemberIsFoundWithoutItsNameserver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const endpoint = "https://etcd.test:2379"
		answers := []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")}
		f := Firewall{Lookup: func(context.Context, string, string) (next []netip.Addr, err error) {
			if len(answers) == 0 {
				return nil, errors.New("no answer")
			}
			next, answers = answers[:1], answers[1:]
			return next, nil
		}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		f.Learn(ctx, []string{endpoint})
		if got, err := f.resolve(t.Context(), endpoint); err != nil || got.String() != "10.0.0.2:2379" {
			t.Errorf("it is at %v: %v", got, err)
		}
	})
}
