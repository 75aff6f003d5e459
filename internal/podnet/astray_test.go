package podnet

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// TestNoPodAtAnOldAddress: a Node that is deleted and made anew has another range. A pod that gets an address of the old
// one would keep it, and nobody would find it there.
func TestNoPodAtAnOldAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := func(ranges ...string) *corev1.Node {
			return &corev1.Node{Name: "here", Spec: corev1.NodeSpec{PodCIDRs: ranges}}
		}
		c := newCluster(node("10.244.1.0/24", "fd00:10:244:1::/64"))
		k, _ := newTestKeeper(t, c, &machine{})
		keep(t, k)
		soon()
		pass := func(when, address string, want bool) {
			t.Helper()
			limited, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := k.await(limited, Sandbox{Namespace: "default", Name: "a", UID: "1", Address: addr(address)})
			if (err == nil) != want || err != nil && !strings.Contains(err.Error(), address) {
				t.Errorf("%s, %s: got %v", when, address, err)
			}
		}
		pass("at first", "10.244.1.7", true)
		c.remove(node())
		soon()
		pass("without a Node nobody knows", "10.244.1.7", true)
		c.put(node())
		soon()
		pass("without a range", "10.244.1.7", false)
		c.put(node("10.244.5.0/24"))
		soon()
		pass("with another range", "10.244.1.7", false)
		pass("with another range", "10.244.5.7", true)
	})
}
