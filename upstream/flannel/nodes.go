package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/flannel-io/flannel/pkg/subnet/kube"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/klog/v2"
)

// listPatience bounds one attempt to list the nodes.
const listPatience = 10 * time.Second

// nodes is the subnet manager that backends get: upstream's for this machine's lease, and peers for those of the
// others (ADR 0070).
type nodes struct {
	subnet.Manager
	peers *peers
}

// newNodes asks nobody yet. Upstream's manager watches no Nodes if the file that it reads names the backend "alloc".
func newNodes(ctx context.Context, kubeconfig string, network *subnet.Config) (nodes, error) {
	config := map[string]any{"Network": network.Network, "Backend": map[string]string{"Type": "alloc"}}
	if network.EnableIPv6 {
		config["EnableIPv6"], config["IPv6Network"] = true, network.IPv6Network
	}
	file, text, err := os.Pipe() // needs no room on any disk
	if err != nil {
		return nodes{}, err
	}
	defer file.Close()
	if err := errors.Join(json.NewEncoder(text).Encode(config), text.Close()); err != nil {
		return nodes{}, err
	}
	own, err := kube.NewSubnetManager(ctx, "", kubeconfig, annotations, fmt.Sprintf("/proc/self/fd/%d", file.Fd()), true)
	return nodes{own, newPeers(network)}, err
}

// WatchLeases sends what becomes of the other machines until ctx ends, and then closes receiver. It sends events and
// no snapshot, for which the backend would delete the routes of all machines that are not in it: the first list may be old.
func (n nodes) WatchLeases(ctx context.Context, receiver chan []lease.LeaseWatchResult) error {
	defer close(receiver)
	for events := n.peers.next(ctx); events != nil; events = n.peers.next(ctx) {
		receiver <- []lease.LeaseWatchResult{{Events: events}}
	}
	return ctx.Err()
}

// GetNetworkConfig always fails. Only vxlan asks, to make a link again that was deleted: at any address of the
// machine, which need not be the one that the others know.
func (nodes) GetNetworkConfig(context.Context) (*subnet.Config, error) {
	return nil, errors.New("the next flanneld makes the link")
}

// listNodes tells peers of all Nodes, and returns the resource version of that. Version "0" needs no quorum, and may be old.
func (d *daemon) listNodes(ctx context.Context, version string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, listPatience)
	defer cancel()
	list, err := d.client.CoreV1().Nodes().List(ctx, metav1.ListOptions{ResourceVersion: version})
	if err != nil {
		return "", err
	}
	d.nodes.peers.replace(list.Items)
	return list.ResourceVersion, nil
}

// followNodes tells peers of what changes after a list, until ctx ends. It is no informer, which pauses for up to a
// minute after an outage, and hears nothing after etcd was restored.
func (d *daemon) followNodes(ctx context.Context, version string) {
	wait.JitterUntilWithContext(ctx, func(ctx context.Context) {
		if version == "" {
			var err error
			if version, err = d.listNodes(ctx, ""); err != nil {
				klog.Warningf("cannot list the nodes: %v", err)
				return
			}
		}
		d.watchNodes(ctx, version)
		version = ""
	}, lastRetry, 0.5, false)
}

// watchNodes returns after keepEvery, or when the watch fails. The next list tells whether that matters.
func (d *daemon) watchNodes(ctx context.Context, version string) {
	ctx, cancel := context.WithTimeout(ctx, keepEvery+listPatience)
	defer cancel()
	w, err := d.client.CoreV1().Nodes().Watch(ctx, metav1.ListOptions{ResourceVersion: version, TimeoutSeconds: new(int64(keepEvery / time.Second))})
	if err != nil {
		return
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		switch node, ok := event.Object.(*v1.Node); {
		case !ok:
			return
		case event.Type == watch.Deleted:
			d.nodes.peers.remove(func(uid types.UID) bool { return uid == node.UID })
		default:
			d.nodes.peers.see(node)
		}
	}
}
