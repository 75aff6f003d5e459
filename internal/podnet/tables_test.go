package podnet

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/nftable"
)

// fakeWriters notes what is done to components.
type fakeWriters struct {
	did     []string
	refuses bool
}

func (w *fakeWriters) Restart(_ context.Context, name string, _ func(context.Context) error) error {
	w.did = append(w.did, "restart "+name)
	return nil
}

func (w *fakeWriters) Runs(string) (int, time.Time) { return 1, time.Time{} }

func (w *fakeWriters) Signal(name string, _ int, sig syscall.Signal) bool {
	w.did = append(w.did, sig.String()+" "+name)
	return !w.refuses
}

// TestTables: who has lost its rules is started anew, twice at most, and until that has worked.
func TestTables(t *testing.T) {
	const all = "table ip flannel-ipv4\ntable ip kube-proxy"
	var told fakeWriters
	tables := Tables{Log: slog.New(slog.DiscardHandler), Writers: &told}
	missed := map[chain]int{}
	for _, step := range []struct {
		name, list string
		refuses    bool
		want       []string
	}{
		{"not started yet", "table inet other", false, nil},
		{"all is there", all, false, nil},
		{"the kernel does not tell", "", false, nil},
		{"one has gone", "table ip kube-proxy", true, []string{"hangup flannel"}},
		{"it has not heard", "table ip kube-proxy", false, []string{"hangup flannel"}},
		{"it writes", "table ip kube-proxy", false, nil},
		{"it is back", all, false, nil},
		{"with IPv6", all + "\ntable ip6 kube-proxy", false, nil},
		{"that has gone", all, false, []string{"restart kube-proxy"}},
		{"it is not back after 5 s", all, false, nil},
		{"nor after 10", all, false, nil},
		{"nor after 15", all, false, nil},
		{"nor after 20", all, false, nil},
		{"nor after 25", all, false, nil},
		{"it may have been removed again before it was seen", all, false, []string{"restart kube-proxy"}},
		{"it never comes back", all, false, nil},
		{"all have gone", "table inet other", false, []string{"hangup flannel", "restart kube-proxy"}},
	} {
		told = fakeWriters{refuses: step.refuses}
		tables.look(t.Context(), func(c chain) (int, error) {
			switch {
			case step.list == "":
				return 0, errors.New("no buffer space available")
			case slices.Contains(strings.Split(step.list, "\n"), "table "+c.table.String()):
				return 1, nil
			}
			return 0, nil
		}, missed)
		if slices.Sort(told.did); !slices.Equal(told.did, step.want) {
			t.Errorf("%s: %q was done, want %q", step.name, told.did, step.want)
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
