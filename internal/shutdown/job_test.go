package shutdown

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/kubeapi"
)

func TestOnlyJobsThatWereAtWorkFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const job = `{"apiVersion":"batch/v1","kind":"Job"}`
		a := &api{
			pods:    map[string]string{"works": "False", "done": "False", "web": "False"},
			owners:  map[string]string{"works": job, "done": job, "web": `{"apiVersion":"apps/v1","kind":"ReplicaSet"}`},
			specs:   map[string]string{"done": `"initContainers":[{"name":"proxy","restartPolicy":"Always"}]`},
			changes: []change{{Kind: kubeapi.Synced}},
		}
		n := a.node()
		n.Runtime = &runtime{processes: []process{{id: "works/a"}, {id: "works/b"}, {id: "done/proxy"}, {id: "web/x"}}}
		checkEnd(t, n.ShutDown, spread, "")
		if diff := cmp.Diff([]string{"/api/v1/nodes/w1/status", "/api/v1/namespaces/shop/pods/works/status"}, a.patched); diff != "" {
			t.Error(diff)
		}
	})
}

// TestJobFailsBeforeOthersHaveEnded: the power may not last that long. Its own sidecars it waits for.
func TestJobFailsBeforeOthersHaveEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const job = `{"apiVersion":"batch/v1","kind":"Job"}`
		a := &api{
			pods:    map[string]string{"quick": "False", "slow": "False"},
			owners:  map[string]string{"quick": job, "slow": job},
			specs:   map[string]string{"slow": `"initContainers":[{"name":"proxy","restartPolicy":"Always"}]`},
			changes: []change{{Kind: kubeapi.Synced}},
		}
		n := a.node()
		n.Runtime = &runtime{processes: []process{{id: "quick/a"}, {id: "slow/a"}, {id: "slow/proxy", takes: 20 * time.Second}}}
		time.AfterFunc(spread+time.Second, func() {
			a.mu.Lock()
			defer a.mu.Unlock()
			if diff := cmp.Diff([]string{"/api/v1/nodes/w1/status", "/api/v1/namespaces/shop/pods/quick/status"}, a.patched); diff != "" {
				t.Error(diff)
			}
		})
		checkEnd(t, n.ShutDown, spread+20*time.Second, "")
	})
}

func TestJobFailsThoughAConnectionEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const status = "/api/v1/namespaces/shop/pods/works/status"
		a := &api{
			pods:    map[string]string{"works": "False"},
			owners:  map[string]string{"works": `{"apiVersion":"batch/v1","kind":"Job"}`},
			refuse:  map[string][]error{status: {errors.New("connection reset")}},
			changes: []change{{Kind: kubeapi.Synced}},
		}
		n := a.node()
		n.Runtime = &runtime{processes: []process{{id: "works/a"}}}
		checkEnd(t, n.ShutDown, spread+tryAgain, "")
		if !slices.Contains(a.patched, status) {
			t.Errorf("only %q are marked", a.patched)
		}
	})
}

// TestJobsThatCannotBeMarked: of the Jobs "calm" ends with the code 0, "loud" with another, and "mixed" with both.
func TestJobsThatCannotBeMarked(t *testing.T) {
	const job, calm = `{"apiVersion":"batch/v1","kind":"Job"}`, "/api/v1/namespaces/shop/pods/calm/status"
	ofJob := map[string]string{"batch.kubernetes.io/job-name": "sum"}
	for name, c := range map[string]struct {
		api     *api
		hangs   string
		removed []string
		took    time.Duration
		err     string
	}{
		"all can":         {api: &api{}, took: spread},
		"there is no API": {api: &api{down: time.Hour}, removed: []string{"calm", "mixed"}, took: apiPatience, err: "no API server is ready"},
		"one is refused": {
			api:     &api{refuse: map[string][]error{calm: slices.Repeat([]error{errors.New("forbidden")}, tries)}},
			removed: []string{"calm"}, took: spread + (tries-1)*tryAgain,
		},
		"a request hangs": {api: &api{hangs: calm}, removed: []string{"calm"}, took: spread + RequestPatience},
		"and the runtime": {api: &api{hangs: calm}, hangs: "RemoveSandbox", took: spread + RequestPatience + discardPatience, err: "may count as done"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c.api.pods = map[string]string{"calm": "False", "loud": "False", "mixed": "False", "web": "False"}
				c.api.owners = map[string]string{"calm": job, "loud": job, "mixed": job}
				c.api.changes = []change{{Kind: kubeapi.Synced}}
				r := &runtime{
					processes: []process{{id: "calm/a"}, {id: "calm/b"}, {id: "loud/a"}, {id: "mixed/a"}, {id: "mixed/b"}, {id: "web/a"}},
					labels:    map[string]map[string]string{"calm": ofJob, "loud": ofJob, "mixed": ofJob},
					failing:   []string{"loud/a", "mixed/a"}, hangs: c.hangs,
				}
				n := c.api.node()
				n.Runtime = r
				checkEnd(t, n.ShutDown, c.took, c.err)
				if diff := cmp.Diff(c.removed, slices.Sorted(slices.Values(r.removed))); diff != "" {
					t.Error(diff)
				}
			})
		})
	}
}
