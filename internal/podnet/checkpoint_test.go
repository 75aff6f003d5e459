package podnet

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// keepFor is the whole life of a Keeper.
func keepFor(t *testing.T, k *Keeper, life time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), life)
	defer cancel()
	k.keep(ctx)
}

// successor is the Keeper of the next agent on that machine.
func successor(k *Keeper, m *machine) *Keeper {
	next := New(k.Config)
	next.kernel, next.forget = &table[lines]{loader: m}, m.forget
	return next
}

func TestNewAgentRestoresRulesWithoutTheAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("a", "1", "here", "10.244.1.2")), &machine{}
		k, _ := newTestKeeper(t, c, m)
		keepFor(t, k, time.Second)
		c.silent[policiesPath] = true
		keep(t, successor(k, m))
		becomes := func(rules, want string) {
			t.Helper()
			m.set(rules, nil)
			<-time.After(lookEvery + 2*gather)
			m.has(t, want)
		}
		becomes("newer than the file", "newer than the file")
		becomes("", "1/0: a 10.244.1.2")
		becomes("a part", "1/0: a 10.244.1.2")

		c.remove(policy("one"))
		c.list(policiesPath)
		soon()
		becomes("", "")
	})
}

func TestNewAgentRestoresNothingOutdated(t *testing.T) {
	huge := policy("one")
	huge.Labels = map[string]string{"x": strings.Repeat("x", maxCheckpoint)}
	for name, change := range map[string]func(*fakeCluster){
		"the policy was deleted": func(c *fakeCluster) { c.remove(policy("one")) },
		"or could not be saved":  func(c *fakeCluster) { c.put(huge) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, m := newCluster(policy("one"), newPod("a", "1", "here", "10.244.1.2")), &machine{}
				k, _ := newTestKeeper(t, c, m)
				time.AfterFunc(time.Minute, func() { change(c) })
				keepFor(t, k, time.Minute+time.Second)
				c.silent[policiesPath] = true
				m.set("", nil)
				keepFor(t, successor(k, m), time.Minute)
				m.has(t, "")
			})
		})
	}
}
