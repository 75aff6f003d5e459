package podnet

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"kuorum/internal/nftable"
)

// sight is what one look finds of a writer.
type sight struct {
	rules   int  // of its chain services, which is to have three; less than 0: the kernel does not tell
	starts  bool // it has not written any yet
	late    bool // it writes three between the look and the question whether it has
	refuses bool // to write them again
}

func TestLookout(t *testing.T) {
	of := func(rules ...int) (sights []sight) {
		for _, n := range rules {
			sights = append(sights, sight{rules: n})
		}
		return sights
	}
	for name, tc := range map[string]struct {
		sights []sight
		told   []int // at which looks
	}{
		"somebody adds one":              {sights: of(3, 4, 3)},
		"it has not started":             {sights: []sight{{starts: true}, {starts: true}, {rules: 3}}},
		"it writes just now":             {sights: []sight{{late: true}, {rules: 3}}},
		"the kernel does not tell":       {sights: of(3, -1, 3)},
		"flushed before the first look":  {sights: of(0, 3), told: []int{0}},
		"flushed again and again":        {sights: of(3, 0, 0, 0, 0, 0, 3), told: []int{1, 2, 3, 4, 5}},
		"it takes long to write them":    {sights: []sight{{rules: 3}, {}, {starts: true}, {starts: true}, {rules: 3}}, told: []int{1}},
		"one rule is deleted many times": {sights: of(3, 2, 3, 2, 3, 2, 3, 2), told: []int{1, 3, 5, 7}},
		"it wants fewer":                 {sights: of(2, 2, 2, 2, 2, 0, 2), told: []int{0, 1, 2, 5}},
		"it cannot be told at first":     {sights: slices.Concat(of(3), slices.Repeat([]sight{{rules: 2, refuses: true}}, 3), of(2)), told: []int{1, 2, 3, 4}},
	} {
		var (
			now  sight
			look int
			told []int
		)
		l := lookout{writer: kubeProxy(), family: nftable.IP6}
		l.rules = func(c chain) (int, error) {
			switch {
			case c != chainOf(nftable.IP6, "kube-proxy", "services"):
				return 2, nil
			case now.rules < 0:
				return 0, errors.New("no buffer space available")
			}
			return now.rules, nil
		}
		l.wrote = func(context.Context, nftable.Family) bool {
			if now.late {
				now.rules = 3
			}
			return !now.starts
		}
		l.rewrite = func(context.Context) error {
			if told = append(told, look); now.refuses {
				return errors.New("it does not run")
			}
			return nil
		}
		for look, now = range tc.sights {
			l.look(t.Context(), slog.New(slog.DiscardHandler))
		}
		if !slices.Equal(told, tc.told) {
			t.Errorf("%s: it is told at the looks %v, want %v", name, told, tc.told)
		}
	}
}

func TestRemoval(t *testing.T) {
	var list []nftable.Table
	for _, table := range []string{"ip kube-proxy", "ip6 flannel-ipv6", "inet kuorum-policy", "inet filter", "ip kube-proxy-other", "ip cni_hostport"} {
		family, name, _ := strings.Cut(table, " ")
		list = append(list, nftable.Table{Family: nftable.Family(family), Name: name})
	}
	const want = "delete table ip kube-proxy\ndelete table ip6 flannel-ipv6\ndelete table inet kuorum-policy\ndelete table ip cni_hostport\n"
	if got := removal(list); got != want {
		t.Errorf("the script is\n%swant\n%s", got, want)
	}
	if got := removal(nil); got != "" {
		t.Errorf("of nothing it removes %q", got)
	}
}
