package shutdown

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/strategicpatch"

	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

// api is that of a cluster with the node w1.
type api struct {
	pods    map[string]string  // their condition Ready, by name
	specs   map[string]string  // fields of theirs in JSON, by name
	owners  map[string]string  // the same of their owners
	refuse  map[string][]error // the next answers to patches, by path
	hangs   string             // the path whose patches get no answer
	changes []change           // of the EndpointSlices
	down    time.Duration      // for so long no API server is ready

	mu      sync.Mutex
	patched []string
	body    string // the last
}

// change is an event that comes so long after the one before.
type change struct {
	after time.Duration
	kubeapi.Event
}

func (a *api) List(_ context.Context, path string, item func(json.RawMessage) error) error {
	if path != "/api/v1/pods?fieldSelector=spec.nodeName%3Dw1" {
		return errors.New("a kubelet may not list " + path)
	}
	for name, ready := range a.pods {
		const pod = `{"metadata":{"namespace":"shop","name":%q,"uid":%[1]q,"ownerReferences":[%s]},"spec":{%s},"status":{"conditions":[{"type":"PodScheduled","status":"True"},{"type":"Ready","status":%q}]}}`
		if err := item(fmt.Appendf(nil, pod, name, a.owners[name], a.specs[name], ready)); err != nil {
			return err
		}
	}
	return nil
}

func (a *api) Patch(ctx context.Context, path, _, body string) error {
	if path == a.hangs {
		<-ctx.Done()
		return ctx.Err()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if errs := a.refuse[path]; len(errs) > 0 {
		a.refuse[path] = errs[1:]
		return errs[0]
	}
	a.patched, a.body = append(a.patched, path), body
	return nil
}

func (a *api) Follow(ctx context.Context, _ string, heed func(kubeapi.Event)) {
	for _, c := range a.changes {
		if !pause.For(ctx, c.after) {
			return
		}
		heed(c.Event)
	}
	<-ctx.Done()
}

func (a *api) node() Node {
	back := time.Now().Add(a.down)
	return Node{Name: "w1", Kubelet: a, Proxy: a, Runtime: &runtime{}, Reached: func(context.Context) error {
		if time.Now().Before(back) {
			return errors.New("no backend is healthy")
		}
		return nil
	}}
}

// checkEnd wants do to take that long, and to end with an error that says so; without words, with none.
func checkEnd(t *testing.T, do func(context.Context) error, takes time.Duration, says string) {
	t.Helper()
	begun := time.Now()
	if err := do(t.Context()); (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
		t.Errorf("it ends with %v, want %q", err, says)
	}
	if took := time.Since(begun); took != takes {
		t.Errorf("it takes %v, want %v", took, takes)
	}
}

func slice(after time.Duration, name, node, conditions string) change {
	object := fmt.Appendf(nil, `{"endpoints":[{"nodeName":"w2","conditions":{"serving":true}},{"nodeName":%q,"conditions":%s}]}`, node, conditions)
	return change{after, kubeapi.Event{Kind: kubeapi.Put, Name: name, Object: object}}
}

func TestAnnounce(t *testing.T) {
	const (
		web, node     = "/api/v1/namespaces/shop/pods/web/status", "/api/v1/nodes/w1/status"
		serves, stops = `{"ready":true,"serving":true}`, `{"ready":false,"serving":false}`
	)
	ready, reset := map[string]string{"web": "True"}, errors.New("connection reset")
	synced := change{Kind: kubeapi.Synced}
	for name, c := range map[string]struct {
		api     *api
		patched []string
		took    time.Duration
		err     string
	}{
		"no pods": {api: &api{}, patched: []string{node}},
		"each Service is waited for": {
			api: &api{pods: map[string]string{"web": "True", "job": "False"}, changes: []change{
				slice(0, "a", "w1", serves), slice(0, "b", "w1", serves), slice(0, "c", "w3", serves), synced,
				slice(time.Second, "a", "w1", stops), slice(2*time.Second, "b", "w1", stops),
			}},
			patched: []string{web, node}, took: 3*time.Second + spread,
		},
		"also those that are listed late": {
			api:     &api{pods: ready, changes: []change{slice(0, "a", "w1", stops), slice(time.Second, "b", "w1", serves), synced, slice(time.Second, "b", "w1", stops)}},
			patched: []string{web, node}, took: 2*time.Second + spread,
		},
		"a Service that publishes what is not ready is not": {
			api:     &api{pods: ready, changes: []change{slice(0, "a", "w1", `{"ready":true,"serving":false}`), synced}},
			patched: []string{web, node}, took: spread,
		},
		"nobody writes the slices": {
			api:     &api{pods: ready, changes: []change{slice(0, "a", "w1", serves), synced}},
			patched: []string{web, node}, took: announcePatience, err: "still have them",
		},
		"the API goes meanwhile": {
			api:     &api{pods: ready, changes: []change{slice(0, "a", "w1", serves), synced, {time.Second, kubeapi.Event{Kind: kubeapi.Failed, Err: reset}}}},
			patched: []string{web, node}, took: time.Second, err: "connection reset",
		},
		"there is no API": {api: &api{pods: ready, down: time.Hour}, took: apiPatience, err: "no API server is ready"},
		"etcd elects a leader": {
			api:     &api{pods: ready, down: 2 * time.Second, changes: []change{synced}},
			patched: []string{web, node}, took: 2*time.Second + spread,
		},
		"a pod has gone": {
			api:     &api{pods: ready, refuse: map[string][]error{web: {kubeapi.ErrNotFound}}, changes: []change{synced}},
			patched: []string{node}, took: spread,
		},
		"a connection ends": {
			api:     &api{pods: ready, refuse: map[string][]error{web: {reset}}, changes: []change{synced}},
			patched: []string{web, node}, took: tryAgain + spread,
		},
		"the node stays Ready while a pod does": {
			api:  &api{pods: ready, refuse: map[string][]error{web: slices.Repeat([]error{errors.New("a webhook refuses")}, 100)}},
			took: (tries - 1) * tryAgain, err: "a webhook refuses",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				checkEnd(t, c.api.node().ShutDown, c.took, c.err)
				if diff := cmp.Diff(c.patched, c.api.patched); diff != "" {
					t.Error(diff)
				}
			})
		})
	}
}

// TestOtherConditionsStay has Kubernetes' own code apply the patch.
func TestOtherConditionsStay(t *testing.T) {
	a := &api{}
	if err := a.node().ShutDown(t.Context()); err != nil {
		t.Fatal(err)
	}
	const before = `{"status":{"conditions":[{"type":"DiskPressure","status":"True"},{"type":"Ready","status":"True"}]}}`
	after, err := strategicpatch.StrategicMergePatch([]byte(before), []byte(a.body), corev1.Node{})
	var node corev1.Node
	if err := errors.Join(err, json.Unmarshal(after, &node)); err != nil {
		t.Fatal(err)
	}
	all := node.Status.Conditions
	if len(all) != 2 || all[0].Status != corev1.ConditionTrue || all[1].Status != corev1.ConditionFalse || all[1].LastTransitionTime.IsZero() {
		t.Errorf("the node is %s", after)
	}
}
