package shutdown

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"kuorum/internal/kubeapi"
)

const (
	// jobLabel is on the pods of each Job but those with a manualSelector.
	jobLabel = "batch.kubernetes.io/job-name"
	// discardPatience is for the runtime to remove all sandboxes that must go.
	discardPatience = 5 * time.Second
)

// work is the containers of one sandbox that were cut short, without those known to be sidecars. There is one at least.
type work []container

// failJobs sees to it that no Job counts as done whose containers are cut short: the next kubelet would take one
// that has answered its signal with the code 0 for that. Each waits for the end of its own pod only, since the power may not
// last for the others. pods has those that the API has told of.
func (n Node) failJobs(ctx context.Context, ending []container, pods map[kubeapi.Key]pod) error {
	var all errgroup.Group
	busy := make(chan struct{}, atOnce)
	for sandbox, w := range bySandbox(ending) {
		all.Go(func() error {
			for _, c := range ending {
				if c.Sandbox == sandbox {
					<-c.ended
				}
			}
			ended := time.Now()
			busy <- struct{}{}
			defer func() { <-busy }()
			return n.failIfJob(ctx, w, pods, ended)
		})
	}
	if err := all.Wait(); err != nil {
		return fmt.Errorf("a Job that was cut short may count as done: %w", err)
	}
	return nil
}

// failIfJob counts its time from when w has ended, however long it has waited for its turn.
func (n Node) failIfJob(ctx context.Context, w work, pods map[kubeapi.Key]pod, ended time.Time) error {
	marking, cancel := context.WithDeadline(ctx, ended.Add(RequestPatience))
	defer cancel()
	discarding, cancel := context.WithDeadline(ctx, ended.Add(RequestPatience+discardPatience))
	defer cancel()
	p, known := pods[w[0].pod()]
	if !known {
		return n.discardIfJob(discarding, w)
	}
	if !slices.Contains(p.Metadata.OwnerReferences, owner{"batch/v1", "Job"}) || n.markFailed(marking, p) == nil {
		return nil
	}
	return n.discard(discarding, w)
}

func bySandbox(ending []container) map[string]work {
	works := map[string]work{}
	for _, c := range ending {
		if c.turn == 0 {
			works[c.Sandbox] = append(works[c.Sandbox], c)
		}
	}
	return works
}

// markFailed has a pod count as those do that are evicted.
func (n Node) markFailed(ctx context.Context, p pod) error {
	failed := `"phase":"Failed","reason":"Terminated",` + conditions(condition{"DisruptionTarget", "True"}, "TerminationByKubelet")
	return n.insist(ctx, func() error { return n.report(ctx, p.path(), failed) })
}

func (n Node) discardIfJob(ctx context.Context, w work) error {
	sandbox, err := n.Runtime.Sandbox(ctx, w[0].Sandbox)
	if err != nil || sandbox.Labels[jobLabel] == "" {
		return err
	}
	return n.discard(ctx, w)
}

// discard needs no API: unless all of w have failed it removes their sandbox, and so their exit codes. kubelet fails a pod that
// it does not find any more, or runs it anew.
func (n Node) discard(ctx context.Context, w work) error {
	for _, c := range w {
		if failed, err := n.Runtime.Failed(ctx, c.ID); !failed {
			return errors.Join(err, n.Runtime.RemoveSandbox(ctx, c.Sandbox))
		}
	}
	return nil
}
