package podnet

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/kubeapi"
)

// TestUnknownPoliciesAreToldOf: a pod that has started while the API refuses to tell of policies may lack one.
func TestUnknownPoliciesAreToldOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(newPod("a", "1", "here", "")), &machine{}
		k, _ := newTestKeeper(t, c, m)
		keep(t, k)
		soon()
		c.tell(policiesPath, failure("401 Unauthorized"))
		<-time.After(2 * time.Minute)
		if err := k.Err(); err != nil {
			t.Errorf("no pod has come, and it says %v", err)
		}
		if err := k.Gate.write(Sandbox{Namespace: "default", Name: "a", UID: "1", Address: addr("10.244.1.2")}); err != nil {
			t.Fatal(err)
		}
		<-time.After(2 * lookEvery)
		if err := k.Err(); err == nil || !strings.Contains(err.Error(), "out of date") || !strings.Contains(err.Error(), "401") {
			t.Errorf("a pod runs without the policies of today, and it says %v", err)
		}
	})
}

// TestHeldPodsAreToldOf: that new pods wait, since the API refuses to tell of what policies need, is not seen from the
// rules in the kernel.
func TestHeldPodsAreToldOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), namespace("default"), newPod("a", "1", "here", "")), &machine{}
		c.silent[podsPath] = true
		k, _ := newTestKeeper(t, c, m)
		keep(t, k)
		soon()
		soon()
		c.tell(podsPath, failure("403 Forbidden"))
		<-time.After(2 * time.Minute)
		if err := k.Err(); err != nil {
			t.Errorf("no pod waits, and it says %v", err)
		}
		if err := k.Gate.write(Sandbox{Namespace: "default", Name: "a", UID: "1", Address: addr("10.244.1.2")}); err != nil {
			t.Fatal(err)
		}
		<-time.After(2 * lookEvery)
		if err := k.Err(); err == nil || !strings.Contains(err.Error(), "pods: 403 Forbidden") {
			t.Errorf("a pod waits, and it says %v", err)
		}

		c.list(podsPath)
		<-time.After(2 * lookEvery)
		if err := k.Err(); err != nil {
			t.Errorf("it still says %v", err)
		}
		c.tell(podsPath, failure("connection refused"))
		if err := k.Gate.write(Sandbox{Namespace: "default", Name: "b", UID: "2", Address: addr("10.244.1.3")}); err != nil {
			t.Fatal(err)
		}
		<-time.After(deafAfter / 2)
		if err := k.Err(); err != nil {
			t.Errorf("after a short interruption it says %v", err)
		}
	})
}

// TestNewPodWaitsForABrokenWatch: kubelet is first to reach the API again, and the pod's policy is the cluster's first.
func TestNewPodWaitsForABrokenWatch(t *testing.T) {
	failed := failure("connection refused")
	for name, tc := range map[string]struct {
		by            kubeapi.Event
		broken, waits time.Duration
		rules         string
	}{
		"that comes back": {failed, 4900 * time.Millisecond, 6 * time.Second, "1/0: a 10.244.1.2"},
		"that lists anew": {kubeapi.Event{Kind: kubeapi.Begun}, 1900 * time.Millisecond, 3 * time.Second, "1/0: a 10.244.1.2"},
		"not for ever":    {failed, time.Hour, 7 * time.Second, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, m := newCluster(newPod("a", "1", "here", "")), &machine{}
				k, _ := newTestKeeper(t, c, m)
				keep(t, k)
				soon()
				c.tell(policiesPath, tc.by)
				defer time.AfterFunc(tc.broken, func() { c.list(policiesPath) }).Stop()
				defer time.AfterFunc(tc.broken+time.Second/2, func() { c.put(policy("missed")) }).Stop()
				box, begun := Sandbox{Namespace: "default", Name: "a", UID: "1", Address: addr("10.244.1.2")}, time.Now()
				if err := k.Gate.write(box); err != nil {
					t.Fatal(err)
				}
				for held := true; held && time.Since(begun) < time.Minute; { // as the plugin asks
					ctx, cancel := context.WithTimeout(t.Context(), holdBack)
					held = k.await(ctx, box) != nil
					cancel()
				}
				m.has(t, tc.rules)
				if waited := time.Since(begun); waited != tc.waits {
					t.Errorf("it has waited for %v, want %v", waited, tc.waits)
				}
			})
		})
	}
}
