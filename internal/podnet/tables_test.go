package podnet

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
)

// TestTables: who has lost its rules is started anew, once, and until that has worked.
func TestTables(t *testing.T) {
	const all = "table ip flannel-ipv4\ntable ip kube-proxy"
	var restarted []string
	refuses := false
	tables := Tables{Log: slog.New(slog.DiscardHandler), Restart: func(_ context.Context, name string) error {
		restarted = append(restarted, name)
		if refuses {
			return errors.New("it is being restarted")
		}
		return nil
	}}
	seen := map[string]bool{}
	for _, step := range []struct {
		name, list string
		refuses    bool
		want       []string
	}{
		{"not started yet", "table inet other", false, nil},
		{"all is there", all, false, nil},
		{"one has gone", "table ip kube-proxy", true, []string{"flannel"}},
		{"it was not restarted", "table ip kube-proxy", false, []string{"flannel"}},
		{"it starts", "table ip kube-proxy", false, nil},
		{"it is back", all, false, nil},
		{"with IPv6", all + "\ntable ip6 kube-proxy", false, nil},
		{"that has gone", all, false, []string{"kube-proxy"}},
		{"it never comes back", all, false, nil},
		{"none but one of a longer name", "table ip kube-proxy-other", false, []string{"flannel", "kube-proxy"}},
	} {
		restarted, refuses = nil, step.refuses
		tables.look(t.Context(), strings.Split(step.list, "\n"), seen)
		if slices.Sort(restarted); !slices.Equal(restarted, step.want) {
			t.Errorf("%s: %v were restarted, want %v", step.name, restarted, step.want)
		}
	}
}

func TestRemoval(t *testing.T) {
	const list = "table ip kube-proxy\ntable ip6 flannel-ipv6\ntable inet kuorum-policy\ntable inet filter\ntable ip kube-proxy-other\ntable ip cni_hostport"
	const want = "delete table ip kube-proxy\ndelete table ip6 flannel-ipv6\ndelete table inet kuorum-policy\ndelete table ip cni_hostport\n"
	if got := removal(strings.Split(list, "\n")); got != want {
		t.Errorf("the script is\n%swant\n%s", got, want)
	}
	if got := removal(nil); got != "" {
		t.Errorf("of nothing it removes %q", got)
	}
}
