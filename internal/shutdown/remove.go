package shutdown

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"kuorum/internal/cluster"
	"kuorum/internal/kubeapi"
)

// replicasPatience is for deleting them. Kubernetes collects what is left.
const replicasPatience = 5 * time.Second

// Admin is the API as a server has it; a kubeapi.Client is one.
type Admin interface {
	Kubelet
	Proxy
	Get(ctx context.Context, path string, into any) error
	DeleteUID(ctx context.Context, path, uid string) error
}

// Removal takes nodes out of Kubernetes that the cluster has removed, dead or alive.
type Removal struct {
	API Admin
	Log *slog.Logger
}

// DeleteNode takes a node's pods out of their Services, deletes its Node, if it has one, and has its replicas made anew elsewhere.
// It blocks for 15 s and two requests at most. The error, a *cluster.Problem, is that the Node may be there still; the rest
// Kubernetes makes up for within a minute, and what fails of it is logged.
func (r Removal) DeleteNode(ctx context.Context, name string) error {
	err := r.deleteNode(ctx, name)
	if err == nil {
		return nil
	}
	return &cluster.Problem{What: name + " is removed, but its object in Kubernetes is still there", Err: err, Do: "kuorum kubectl delete node " + name}
}

func (r Removal) deleteNode(ctx context.Context, name string) error {
	var object struct{ Metadata struct{ UID string } } // a machine may join by that name meanwhile
	if err := r.API.Get(ctx, nodesPath+name, &object); err != nil && !errors.Is(err, kubeapi.ErrNotFound) {
		return err
	}
	// Kubernetes misses no node that it does not know: the pods of a dead one would be ready until they are collected.
	pods := map[kubeapi.Key]pod{}
	n := Node{Name: name, Kubelet: r.API, Proxy: r.API, Reached: func(context.Context) error { return nil }}
	if err := n.announce(ctx, pods); err != nil {
		r.Log.Warn("the pods of a removed node may get clients for another minute", "node", name, "reason", err)
	}
	// First, or it would count among those over which the new pods are to be spread.
	if err := r.delete(ctx, nodesPath+name, object.Metadata.UID); err != nil {
		return err
	}
	if err := r.deleteReplicas(ctx, pods); err != nil {
		r.Log.Warn("the pods of a removed node may be replaced a minute later", "node", name, "reason", err)
	}
	return nil
}

// deleteReplicas leaves all other pods to Kubernetes: on a node that was cut off they may run yet, and two of a StatefulSet must not have one name.
func (r Removal) deleteReplicas(ctx context.Context, pods map[kubeapi.Key]pod) error {
	ctx, cancel := context.WithTimeout(ctx, replicasPatience)
	defer cancel()
	var deleting errgroup.Group
	deleting.SetLimit(atOnce)
	for _, p := range pods {
		if slices.ContainsFunc(p.Metadata.OwnerReferences, owner.replicates) {
			deleting.Go(func() error { return r.delete(ctx, p.path(), p.Metadata.UID) })
		}
	}
	return deleting.Wait()
}

// delete is nil when the object of that UID is gone, whatever has its name now. Without a UID there was none.
func (r Removal) delete(ctx context.Context, path, uid string) error {
	if uid == "" {
		return nil
	}
	err := r.API.DeleteUID(ctx, path, uid)
	if errors.Is(err, kubeapi.ErrNotFound) || errors.Is(err, kubeapi.ErrConflict) {
		return nil
	}
	return err
}

// replicates tells whether it makes another pod as soon as one is being deleted.
func (o owner) replicates() bool {
	return o == owner{"apps/v1", "ReplicaSet"} || o == owner{"v1", "ReplicationController"}
}
