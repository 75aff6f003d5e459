package podnet

import (
	"testing"
	"testing/synctest"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
)

// TestNewPodWaitsForALateWatch: kubelet hears of a pod at once, and the Keeper of what was done before only after half a minute.
func TestNewPodWaitsForALateWatch(t *testing.T) {
	const late = 30 * time.Second
	stricter, foreign := policy("old"), policy("new")
	stricter.Spec.PolicyTypes, foreign.Namespace = []networkingv1.PolicyType{"Egress"}, "other"
	made := func(c *fakeCluster) { c.put(policy("new")) }
	for name, tc := range map[string]struct {
		first    bool // there was no policy
		missed   func(*fakeCluster)
		from, to time.Duration // the API is away
		waits    time.Duration
		rules    string
	}{
		"the first policy":     {first: true, missed: made, waits: late, rules: "1/0: a 10.244.1.2"},
		"another":              {missed: made, waits: late, rules: "3/0: a 10.244.1.2"},
		"a change":             {missed: func(c *fakeCluster) { c.put(stricter) }, waits: late, rules: "2/0: a 10.244.1.2"},
		"one has gone":         {missed: func(c *fakeCluster) { c.remove(policy("old")) }, waits: late, rules: "1/0: a 10.244.1.2"},
		"of another namespace": {missed: func(c *fakeCluster) { c.put(foreign) }, rules: "2/0: a 10.244.1.2"},
		"the API comes back":   {missed: made, to: 5 * time.Second, waits: late, rules: "3/0: a 10.244.1.2"},
		"it answers and goes":  {missed: made, from: time.Second, to: time.Hour, waits: late, rules: "3/0: a 10.244.1.2"},
		"it stays away":        {missed: made, to: time.Hour, waits: askFor, rules: "2/0: a 10.244.1.2"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, m := newCluster(newPod("a", "1", "here", "")), &machine{}
				if !tc.first {
					c.put(policy("old"), policy("stays"))
				}
				k, _ := newTestKeeper(t, c, m)
				keep(t, k)
				soon()
				defer time.AfterFunc(late, c.stall(policiesPath)).Stop()
				tc.missed(c)
				box, begun := Sandbox{Namespace: "default", Name: "a", UID: "1", Address: addr("10.244.1.2")}, time.Now()
				c.away = func() bool { return time.Since(begun) >= tc.from && time.Since(begun) < tc.to }
				if err := k.Gate.write(box); err != nil {
					t.Fatal(err)
				}
				for held := true; held && time.Since(begun) < 2*late; { // as the plugin asks
					held = k.admit(t.Context(), box) != nil
				}
				m.has(t, tc.rules)
				if waited := time.Since(begun).Truncate(time.Second); waited != tc.waits {
					t.Errorf("it has waited for %v, want %v", waited, tc.waits)
				}
			})
		})
	}
}
