// Package shutdown tells Kubernetes that a node is about to stop, so that Services lead past its pods (ADR 0061), and then ends these in order (ADR 0064).
// It also takes a node that was removed out of Kubernetes (ADR 0065).
//
// Kubernetes would find out by itself after its grace period, and lead clients to the pods until then. kubelet's own
// graceful node shutdown (KEP-2000) hears of a stop from systemd-logind only.
package shutdown

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

// Path of an agent answers POST when its node's pods have ended; they stay away for as long as others may need for theirs. It is for
// nodes that stop together, and takes a server, the node itself or an administrator.
const Path = "/v1/pods/shutdown"

const (
	// Patience is the longest that ShutDown takes.
	Patience = announcePatience + terminatePatience
	// PathPatience is the longest that an agent takes to answer Path: its kubelet ends first.
	PathPatience = Patience + 15*time.Second
	// RequestPatience is for a Node's clients. Right after the loss of etcd's quorum requests hang, and Reached does not know yet.
	RequestPatience = announcePatience / tries
)

const (
	announcePatience = 10 * time.Second
	// spread is for each node's kube-proxy to follow the EndpointSlices, and for requests under way. Nothing tells when all have.
	spread = time.Second
	// apiPatience outlasts an election at etcd's own timers, in which no API server is ready. A stop without a quorum takes so much longer.
	apiPatience = 3 * time.Second
	// tries are for connections that end with an API server; who is refused stays so.
	tries     = 3
	tryAgain  = 250 * time.Millisecond
	atOnce    = 4 // pods that are marked, or deleted
	nodesPath = "/api/v1/nodes/"
	// slicesPath has those that follow the pods. What others write into theirs would be waited for in vain.
	slicesPath = "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=endpointslice.kubernetes.io%2Fmanaged-by%3Dendpointslice-controller.k8s.io"
)

// Kubelet is the API as a node's kubelet has it; a kubeapi.Client is one.
type Kubelet interface {
	List(ctx context.Context, path string, item func(json.RawMessage) error) error
	Patch(ctx context.Context, path, kind, body string) error
}

// Proxy is the API as kube-proxy has it, which may read EndpointSlices; a kubeapi.Lazy is one.
type Proxy interface {
	Follow(ctx context.Context, path string, heed func(kubeapi.Event))
}

// Node is one whose kubelet has ended: a running one would take all of this back, as the next one does.
type Node struct {
	Name    string
	Address string // of its pods with hostNetwork
	Kubelet Kubelet
	Proxy   Proxy
	Runtime Runtime
	// Reached is nil while some API server is ready. If none is for 3 s the pods end unannounced.
	Reached func(context.Context) error
}

// ShutDown takes the node's pods out of their Services, and then ends their containers. The objects stay, and the next kubelet goes by
// their restartPolicy; those of Jobs fail or run anew, see failJobs. It blocks for Patience at most. Nothing that fails keeps it from the rest: the error has all of that.
func (n Node) ShutDown(ctx context.Context) error {
	// Noted at the beginning, since the API may be stopping too.
	pods := map[kubeapi.Key]pod{}
	announced := n.announce(ctx, pods)
	return errors.Join(announced, n.terminate(ctx, pods))
}

// announce says that the node's pods are not ready, and that the node is not, and notes them in pods. It blocks until no Service leads to
// them any more. After an error some may, until Kubernetes finds out by itself.
func (n Node) announce(ctx context.Context, pods map[kubeapi.Key]pod) error {
	ctx, cancel := context.WithTimeout(ctx, announcePatience)
	defer cancel()
	err := n.awaitAPI(ctx)
	if err == nil {
		err = n.insist(ctx, func() error { return n.mark(ctx, pods) })
	}
	if err != nil {
		return fmt.Errorf("cannot say that %s stops: %w", n.Name, err)
	}
	if len(pods) == 0 {
		return nil
	}
	if err := n.awaitSlices(ctx); err != nil {
		return fmt.Errorf("pods of %s are not seen to have left their Services: %w", n.Name, err)
	}
	pause.For(ctx, spread)
	return nil
}

// insist tries again what has failed, while there is an API.
func (n Node) insist(ctx context.Context, do func() error) error {
	for try := 1; ; try++ {
		if err := do(); err == nil || try == tries || !pause.For(ctx, tryAgain) {
			return err
		}
		if err := n.awaitAPI(ctx); err != nil {
			return err
		}
	}
}

// awaitAPI blocks until some API server is ready, or apiPatience is over.
func (n Node) awaitAPI(ctx context.Context) error {
	for end := time.Now().Add(apiPatience); ; {
		err := n.Reached(ctx)
		if err == nil {
			return nil
		}
		if !time.Now().Before(end) || !pause.For(ctx, tryAgain) {
			return fmt.Errorf("no API server is ready: %w", err)
		}
	}
}

// pod is what counts here of a Pod (v1).
type pod struct {
	Metadata struct {
		kubeapi.Key
		UID             string
		OwnerReferences []owner
	}
	Spec   spec
	Status struct{ Conditions []condition }
}

func (p pod) path() string {
	return "/api/v1/namespaces/" + p.Metadata.Namespace + "/pods/" + p.Metadata.Name
}

type owner struct{ APIVersion, Kind string }

type condition struct{ Type, Status string }

// mark has the node come last, and only if no pod is left: the controller-manager marks the
// pods of a node that it has seen go silent while Ready, and of no other.
func (n Node) mark(ctx context.Context, pods map[kubeapi.Key]pod) error {
	var marking errgroup.Group
	marking.SetLimit(atOnce)
	err := n.Kubelet.List(ctx, "/api/v1/pods?fieldSelector="+url.QueryEscape("spec.nodeName="+n.Name), func(object json.RawMessage) error {
		var p pod
		if err := json.Unmarshal(object, &p); err != nil {
			return err
		}
		pods[p.Metadata.Key] = p
		if slices.Contains(p.Status.Conditions, condition{"Ready", "True"}) {
			marking.Go(func() error { return n.unready(ctx, p.path(), "NodeShutdown") })
		}
		return nil
	})
	if err := errors.Join(err, marking.Wait()); err != nil {
		return err
	}
	return n.unready(ctx, nodesPath+n.Name, "KubeletNotReady")
}

// unready sets the condition Ready of the object at path. Reasons and message are kubelet's own for a shutdown.
func (n Node) unready(ctx context.Context, path, reason string) error {
	return n.report(ctx, path, conditions(condition{"Ready", "False"}, reason))
}

// conditions is that field of a status, with one.
func conditions(c condition, reason string) string {
	return fmt.Sprintf(`"conditions":[{"type":%q,"status":%q,"reason":%q,"message":"node is shutting down","lastTransitionTime":%q}]`,
		c.Type, c.Status, reason, time.Now().UTC().Format(time.RFC3339))
}

// report merges fields into the status of the object at path, if that is still there.
func (n Node) report(ctx context.Context, path, fields string) error {
	body := `{"status":{` + fields + `}}`
	if err := n.Kubelet.Patch(ctx, path+"/status", kubeapi.StrategicPatch, body); !errors.Is(err, kubeapi.ErrNotFound) {
		return err
	}
	return nil
}

// awaitSlices blocks until no EndpointSlice has an endpoint that serves on the node, or they cannot be followed.
func (n Node) awaitSlices(ctx context.Context) error {
	following, end := context.WithCancel(ctx)
	defer end()
	var left kubeapi.Store[struct{}]
	n.Proxy.Follow(following, slicesPath, func(e kubeapi.Event) {
		left.Heed(e, n.served)
		if left.Failed != nil || left.Synced && len(left.Known) == 0 {
			end()
		}
	})
	switch {
	case left.Synced && len(left.Known) == 0:
		return nil
	case left.Failed != nil:
		return left.Failed
	}
	return fmt.Errorf("EndpointSlices still have them, perhaps for want of a controller-manager that leads: %w", ctx.Err())
}

// served is not nil if the slice has an endpoint that serves on the node. Its condition "ready" would not do: that stays where
// a Service publishes addresses that are not, and is off for a pod that is being deleted and still gets clients.
func (n Node) served(object []byte) (*struct{}, error) {
	var slice struct {
		Endpoints []struct {
			NodeName   string
			Conditions struct{ Serving bool }
		}
	}
	if err := json.Unmarshal(object, &slice); err != nil {
		return nil, err
	}
	for _, e := range slice.Endpoints {
		if e.NodeName == n.Name && e.Conditions.Serving {
			return &struct{}{}, nil
		}
	}
	return nil, nil
}
