package podnet

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"kuorum/internal/netpolicy"
	"kuorum/internal/nftset"
)

// A pod that only changes elements starts no nft. Where the kernel does not take them nobody knows what it has: all is loaded.
func TestElementsGoByNetlink(t *testing.T) {
	var calls []string
	var refusal error
	k := rulesOf(netpolicy.IPv4Only).(*table[netpolicy.Rules])
	k.nft = func(_ context.Context, script string, _ ...string) (string, error) {
		calls = append(calls, map[bool]string{true: "all", false: "nft"}[strings.Contains(script, "delete table")])
		return "", nil
	}
	k.netlink = func(int, string, []nftset.Change) error {
		calls = append(calls, "netlink")
		return refusal
	}
	var w netpolicy.World
	put := func(namespace, address string, want ...string) {
		t.Helper()
		w.Pods, calls = append(slices.Clone(w.Pods), netpolicy.Pod{Namespace: namespace, Name: address, Address: addr(address), Here: true}), nil
		if err := k.put(t.Context(), w); err != nil || !slices.Equal(calls, want) {
			t.Errorf("%s comes by %q (%v), want %q", address, calls, err, want)
		}
	}
	for _, namespace := range []string{"a", "b"} {
		w.Policies = append(w.Policies, netpolicy.Policy{
			Metadata: netpolicy.Metadata{Namespace: namespace, Name: "shut"}, Spec: netpolicy.PolicySpec{PolicyTypes: []string{"Ingress"}},
		})
	}
	put("a", "10.244.0.2", "all")
	put("a", "10.244.0.3", "netlink")
	put("b", "10.244.0.4", "nft") // the first of its policy
	refusal = errors.New("no such set")
	put("b", "10.244.0.5", "netlink", "all")
}
