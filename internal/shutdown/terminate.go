package shutdown

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"kuorum/internal/cri"
	"kuorum/internal/kubeapi"
)

const (
	// regularGrace is the most that a pod gets to end, and what Kubernetes gives one by default. criticalGrace follows it, for those that
	// the others may need until then.
	regularGrace, criticalGrace = 30 * time.Second, 10 * time.Second
	// critical is the priority of the class system-cluster-critical; system-node-critical has more.
	critical = 2_000_000_000
	// leastGrace is between a container's signal and its death when its hook, or others, have used its time up. kubelet has the same.
	leastGrace = 2 * time.Second
	// killPatience is for the runtime to kill one whose time is up.
	killPatience = 4 * time.Second
	// terminatePatience is all of that together.
	terminatePatience = 2*RequestPatience + regularGrace + criticalGrace + 2*(leastGrace+killPatience) + discardPatience
)

// Runtime has the node's containers; a cri.Runtime is one.
type Runtime interface {
	Running(ctx context.Context) ([]*cri.Container, error)
	Sandbox(ctx context.Context, id string) (cri.Sandbox, error)
	Exec(ctx context.Context, id string, command []string) error
	Stop(ctx context.Context, id string, grace time.Duration) error
	Failed(ctx context.Context, id string) (bool, error)
	RemoveSandbox(ctx context.Context, id string) error
}

// terminate ends the node's containers as kubelet ends those of a pod that is deleted: first the preStop hook, then the stop signal, sidecars
// last, within the pod's grace period. Critical pods end after the others. One that pods has not is taken for a regular one without sidecars.
func (n Node) terminate(ctx context.Context, pods map[kubeapi.Key]pod) error {
	listing, cancel := context.WithTimeout(ctx, RequestPatience)
	defer cancel()
	running, err := n.Runtime.Running(listing)
	if err != nil {
		return err
	}
	first, last := order(running, pods)
	failed := make(chan error, 1)
	go func() { failed <- n.failJobs(ctx, slices.Concat(first, last), pods) }()
	return errors.Join(n.stopAll(ctx, first, regularGrace), n.stopAll(ctx, last, criticalGrace), <-failed)
}

// spec is what counts here of a PodSpec (v1), and is not noted with its containers.
type spec struct {
	Priority       int32
	InitContainers []initContainer
}

type initContainer struct{ Name, RestartPolicy string }

// turn is 0 for a container that is no sidecar. Sidecars follow, in the reverse order of their start (KEP-753).
func (s spec) turn(name string) int {
	if i := slices.Index(s.InitContainers, initContainer{name, "Always"}); i >= 0 {
		return len(s.InitContainers) - i
	}
	return 0
}

// container is one that is to end.
type container struct {
	*cri.Container
	turn  int           // it gets its signal when those of its pod with an earlier one have ended
	ended chan struct{} // closed then, or when it is given up
}

func (c container) name() string { return c.Labels["io.kubernetes.container.name"] }

func (c container) pod() kubeapi.Key {
	return kubeapi.Key{Namespace: c.Labels["io.kubernetes.pod.namespace"], Name: c.Labels["io.kubernetes.pod.name"]}
}

// grace is the terminationGracePeriodSeconds of its pod, up to most.
func (c container) grace(most time.Duration) time.Duration {
	seconds, err := strconv.ParseUint(c.Annotations["io.kubernetes.pod.terminationGracePeriod"], 10, 16)
	if err != nil { // none, or many hours
		return most
	}
	return min(most, time.Duration(seconds)*time.Second)
}

// order parts the containers into those of regular and of critical pods, and gives each its turn.
func order(running []*cri.Container, pods map[kubeapi.Key]pod) (first, last []container) {
	for _, r := range running {
		c := container{Container: r, ended: make(chan struct{})}
		s := pods[c.pod()].Spec
		c.turn = s.turn(c.name())
		if s.Priority >= critical {
			last = append(last, c)
			continue
		}
		first = append(first, c)
	}
	return first, last
}

// stopAll ends containers side by side, and gives none more time than most.
func (n Node) stopAll(ctx context.Context, all []container, most time.Duration) error {
	errs := make([]error, len(all))
	var stopping sync.WaitGroup
	for i, c := range all {
		stopping.Go(func() {
			defer close(c.ended)
			if err := n.stop(ctx, c, all, time.Now().Add(c.grace(most))); err != nil {
				errs[i] = fmt.Errorf("container %s of pod %s/%s: %w", c.name(), c.pod().Namespace, c.pod().Name, err)
			}
		})
	}
	stopping.Wait()
	return errors.Join(errs...)
}

func (n Node) stop(ctx context.Context, c container, all []container, deadline time.Time) error {
	inTime, over := context.WithDeadline(ctx, deadline)
	defer over()
	hooked := n.preStop(inTime, c)
	if hooked != nil {
		hooked = fmt.Errorf("its preStop hook has failed: %w", hooked)
	}
	for _, other := range all {
		if other.Sandbox == c.Sandbox && other.turn < c.turn {
			select {
			case <-other.ended:
			case <-inTime.Done():
			}
		}
	}
	grace := max(time.Until(deadline), leastGrace)
	ctx, cancel := context.WithTimeout(ctx, grace+killPatience)
	defer cancel()
	return errors.Join(hooked, n.Runtime.Stop(ctx, c.ID, grace))
}
