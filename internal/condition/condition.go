// Package condition knows what Kubernetes holds against a node: the conditions of its Node that keep pods away
// (ADR 0082). All programs of a node may be ready while that is not.
package condition

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/kubeapi"
)

// API is the API as the node's kubelet has it; a kubeapi.Lazy is one.
type API interface {
	Follow(ctx context.Context, path string, heed func(kubeapi.Event))
}

// Watch follows one Node. The zero value knows of nothing, and may be asked while it runs.
type Watch struct {
	mu     sync.Mutex
	bad    []cluster.NodeCondition
	synced bool  // it has read the Node, or that there is none
	failed error // why it does not follow it
}

// Run follows the Node of that name until ctx ends. It is for one caller at a time.
func (w *Watch) Run(ctx context.Context, api API, name string) {
	var nodes kubeapi.Store[[]cluster.NodeCondition]
	api.Follow(ctx, "/api/v1/nodes?fieldSelector=metadata.name%3D"+name, func(e kubeapi.Event) {
		nodes.Heed(e, read)
		w.mu.Lock()
		defer w.mu.Unlock()
		w.synced, w.failed = nodes.Synced, nodes.Failed
		switch known := nodes.Known[kubeapi.Key{Name: name}]; {
		case !nodes.Synced || nodes.Failed != nil:
			w.note(nil)
		case known == nil:
			w.note([]cluster.NodeCondition{{Type: cluster.NodeReady, Message: "there is no Node of that name", Missing: true}})
		default:
			w.note(*known)
		}
	})
}

// Bad lists the conditions that are not as they should be, or says why it does not know them; the caller owns the list.
// That the watch has failed takes minutes to be known where the API is merely silent.
func (w *Watch) Bad() (bad []cluster.NodeCondition, unwatched string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.failed != nil:
		return nil, w.failed.Error()
	case !w.synced:
		return nil, "its Node has not been read yet"
	}
	return slices.Clone(w.bad), ""
}

// note keeps since when each has been bad, whatever its reasons were. A Node's own times may be by another machine's clock.
// The caller has the mutex.
func (w *Watch) note(bad []cluster.NodeCondition) {
	before := w.bad
	w.bad = nil
	for _, c := range bad {
		c.Since = time.Now().UTC()
		if i := slices.IndexFunc(before, func(old cluster.NodeCondition) bool { return old.Type == c.Type }); i >= 0 {
			c.Since = before[i].Since
		}
		w.bad = append(w.bad, c)
	}
}

// reported is what counts here of a NodeCondition (v1).
type reported struct{ Type, Status, Reason, Message string }

// why is one short line: whoever may write a Node's status decides what it says.
func (r reported) why() string {
	for _, text := range []string{r.Message, r.Reason} {
		if words := strings.Fields(text); len(words) > 0 {
			return fmt.Sprintf("%.500s", strings.Join(words, " "))
		}
	}
	return "the Node gives no reason"
}

// read takes those that a kubelet reports. Of others, such as node-problem-detector's, it is not known which status is the good one.
func read(object []byte) (*[]cluster.NodeCondition, error) {
	var node struct {
		Status struct{ Conditions []reported }
	}
	if err := json.Unmarshal(object, &node); err != nil {
		return nil, fmt.Errorf("cannot read a Node: %w", err)
	}
	all := map[string]reported{}
	for _, r := range node.Status.Conditions {
		all[r.Type] = r
	}
	var bad []cluster.NodeCondition
	if r := all[cluster.NodeReady]; r.Status != "True" {
		bad = append(bad, cluster.NodeCondition{Type: cluster.NodeReady, Message: r.why()})
	}
	for _, pressure := range []string{cluster.NodeMemoryPressure, cluster.NodeDiskPressure, cluster.NodePIDPressure} {
		if r := all[pressure]; r.Status == "True" {
			bad = append(bad, cluster.NodeCondition{Type: pressure, Message: r.why()})
		}
	}
	return &bad, nil
}
