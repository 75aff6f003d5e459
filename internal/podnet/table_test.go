package podnet

import (
	"slices"
	"testing"

	"kuorum/internal/netpolicy"
)

// noted is a machine that notes how it gets its rules.
type noted struct {
	machine
	calls []string
}

func (n *noted) replace(rules lines) error {
	n.calls = append(n.calls, "replace")
	return n.machine.replace(rules)
}

func (n *noted) change(before, next lines) error {
	n.calls = append(n.calls, "change")
	return n.machine.change(before, next)
}

// A pod that comes costs the difference. Where the kernel does not take that nobody knows what it has: all is loaded.
func TestOnlyTheDifferenceIsLoaded(t *testing.T) {
	m := &noted{}
	k := &table[lines]{loader: m}
	w := netpolicy.World{Policies: []netpolicy.Policy{{}}}
	put := func(address string, want ...string) {
		t.Helper()
		w.Pods, m.calls = append(w.Pods, netpolicy.Pod{Address: addr(address)}), nil
		if err := k.put(w); err != nil || !slices.Equal(m.calls, want) {
			t.Errorf("%s comes by %q (%v), want %q", address, m.calls, err, want)
		}
	}
	put("10.244.0.2", "replace")
	put("10.244.0.3", "change")
	m.set("somebody's", nil)
	put("10.244.0.4", "change", "replace")
	put("10.244.0.5", "change")
}
