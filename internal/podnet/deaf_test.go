package podnet

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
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
