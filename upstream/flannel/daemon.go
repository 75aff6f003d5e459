package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flannel-io/flannel/pkg/backend"
	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/ipmatch"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/vishvananda/netlink"
	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/klog/v2"
)

const (
	firstRetry = 250 * time.Millisecond
	lastRetry  = 2 * time.Second
	// keepEvery is how often the nftables rules are written again, in case a
	// firewall was reloaded and flushed them, and all leases are read anew.
	keepEvery = time.Minute
	// lookEvery is how often the link and the ways to other machines are looked at.
	lookEvery = 3 * time.Second
)

// daemon is one run of flanneld.
type daemon struct {
	options
	network *subnet.Config
	client  kubernetes.Interface
	nodes   nodes
	outside *backend.ExternalInterface // as the backend was told of it
	ready   atomic.Bool

	lease   atomic.Pointer[lease.Lease] // that the rules are for; nil: none yet
	writing sync.Mutex                  // so that rules of an earlier lease are not the last
	rewrite chan os.Signal              // somebody has seen that the rules are gone
}

// run brings the network up and keeps it until ctx ends. The process must end with it: what upstream has begun
// goes on, and is not waited for, since some of that never ends.
func (d *daemon) run(ctx context.Context) error {
	var (
		pods    backend.Network
		version string // of the first list of Nodes
	)
	d.lease.Store(d.earlierLease())
	go d.keepRules(ctx)
	steps := []step{
		{"reach the API server", d.reachAPI},
		{"find this node's pod CIDR", d.awaitPodCIDR},
		{"register the pod network", func(ctx context.Context) (err error) {
			pods, err = d.register(ctx)
			return err
		}},
		{"list the nodes", func(ctx context.Context) (err error) {
			d.nodes.peers.own = peer{name: d.node, lease: pods.Lease()}
			version, err = d.listNodes(ctx, "0")
			return err
		}},
		{"refuse packets that have no way to their pod", func(context.Context) error { return keepLastResorts(d.network, pods.Lease()) }},
		{"write the nftables rules", func(ctx context.Context) error {
			d.lease.Store(pods.Lease())
			return d.writeRules(ctx)
		}},
		{"write the subnet file", func(context.Context) error {
			l := pods.Lease()
			return d.nodes.HandleSubnetFile(d.subnetFile, d.network, d.masquerade, l.Subnet, l.IPv6Subnet, pods.MTU())
		}},
	}
	for _, s := range steps {
		if err := s.retry(ctx); err != nil {
			return err
		}
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		pods.Run(ctx)
	}()
	go d.followNodes(ctx, version)
	done := step{"tell the API server that the network is up", func(ctx context.Context) error {
		return d.nodes.CompleteLease(ctx, pods.Lease(), new(sync.WaitGroup))
	}}
	go func() { _ = done.retry(ctx) }() // it is up also while etcd takes no writes
	d.ready.Store(true)
	return d.keep(ctx, pods.Lease(), over)
}

// keep mends the ways to other machines until ctx ends, the backend gives up, the node has another pod CIDR, or
// somebody has damaged the link. Then only making all of it anew helps, which takes another process.
func (d *daemon) keep(ctx context.Context, l *lease.Lease, over <-chan struct{}) error {
	tick, look := time.NewTicker(keepEvery), time.NewTicker(lookEvery)
	defer tick.Stop()
	defer look.Stop()
	ways, err := waysOf(d.network, l)
	for err == nil {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-over:
			err = errors.New("the backend stopped by itself")
		case <-look.C:
			err = errors.Join(keepLastResorts(d.network, l), d.mend(ways))
		case <-tick.C:
			err = d.checkLease(ctx, l)
		}
	}
	return err
}

// mend fails where another process would do better. That is so for a way that vxlan does not make: it can follow any lease
// that peers admit, but tries for minutes to remove what is gone already. With host-gw a machine may be out of reach.
func (d *daemon) mend(ways *ways) error {
	have, err := ways.look()
	if errors.Is(err, netlink.ErrDumpInterrupted) { // pods come and go
		return nil
	}
	if err != nil {
		return err
	}
	lost := d.nodes.peers.mend(have)
	if lost == nil {
		return nil
	}
	if d.network.BackendType == vxlanType {
		return fmt.Errorf("the backend makes no way to the pods of %s", strings.Join(lost, ", "))
	}
	if link, err := ip.GetInterfaceByIP(d.outside.IfaceAddr); err == nil && link.Index != d.outside.Iface.Index {
		return fmt.Errorf("%s is on another link now, %s", d.outside.IfaceAddr, link.Name)
	}
	return nil
}

// checkLease notices that the Node object was deleted and made anew, and puts annotations right that somebody has changed:
// the other machines would have no route to this one.
// An API server that does not answer is no reason to stop. While there is no Node object
// the others have no way to this one's pods, and it is not ready.
func (d *daemon) checkLease(ctx context.Context, l *lease.Lease) error {
	ctx, cancel := context.WithTimeout(ctx, lastRetry)
	defer cancel()
	node, err := d.client.CoreV1().Nodes().Get(ctx, d.node, metav1.GetOptions{ResourceVersion: "0"})
	if apierrors.IsNotFound(err) && d.ready.Swap(false) {
		klog.Errorf("node %q has no Node object any more: restart the machine, and its kubelet registers it again", d.node)
	}
	if err != nil || node.Spec.PodCIDR == "" {
		return nil
	}
	if !registered(node) {
		return fmt.Errorf("node %q has lost its lease", d.node)
	}
	ranges := append([]string{node.Spec.PodCIDR}, node.Spec.PodCIDRs...)
	if d.network.EnableIPv4 && !slices.Contains(ranges, l.Subnet.String()) {
		return fmt.Errorf("node %q has another pod CIDR than %s", d.node, l.Subnet)
	}
	if d.network.EnableIPv6 && !slices.Contains(ranges, l.IPv6Subnet.String()) {
		return fmt.Errorf("node %q has another pod CIDR than %s", d.node, l.IPv6Subnet)
	}
	if _, err := d.nodes.AcquireLease(ctx, &l.Attrs); err != nil { // it writes only if something differs
		klog.Warningf("cannot confirm the lease of node %q: %v", d.node, err)
	}
	d.ready.Store(true)
	return nil
}

// reachAPI succeeds as soon as an API server answers for this user, whether
// or not the Node object is there.
func (d *daemon) reachAPI(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, lastRetry)
	defer cancel()
	_, err := d.client.CoreV1().Nodes().Get(ctx, d.node, metav1.GetOptions{ResourceVersion: "0"})
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// awaitPodCIDR waits until the controller-manager has given this node its pod
// CIDR. It watches, because every poll interval would be added to the time a
// cluster takes to start. An object without any annotation has not been
// touched by its kubelet yet, and upstream's AcquireLease panics on it.
func (d *daemon) awaitPodCIDR(ctx context.Context) error {
	seconds := int64(60)
	w, err := d.client.CoreV1().Nodes().Watch(ctx, metav1.ListOptions{
		FieldSelector:   fields.OneTermEqualSelector("metadata.name", d.node).String(),
		ResourceVersion: "0", // what is there already comes first
		TimeoutSeconds:  &seconds,
	})
	if err != nil {
		return err
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		switch o := event.Object.(type) {
		case *v1.Node:
			if o.Spec.PodCIDR != "" && len(o.Annotations) > 0 {
				return nil
			}
		case *metav1.Status:
			return apierrors.FromObject(o)
		}
	}
	return fmt.Errorf("node %q has none yet", d.node)
}

// register makes the backend's link and annotates the Node object. A link
// that an earlier run left is taken over as it is.
func (d *daemon) register(ctx context.Context) (backend.Network, error) {
	family, err := ipmatch.GetIPFamily(d.network.EnableIPv4, d.network.EnableIPv6)
	if err != nil {
		return nil, err
	}
	name := d.iface
	if name == "" {
		name = d.publicIP
	}
	link, err := ipmatch.LookupExtIface(name, "", "", family, ipmatch.PublicIPOpts{PublicIP: d.publicIP, PublicIPv6: d.publicIPv6})
	if err != nil {
		return nil, err
	}
	link.Iface.MTU = min(link.Iface.MTU, d.mtu) // every backend reckons from it
	d.outside = link
	b, err := backend.NewManager(ctx, d.nodes, link).GetBackend(d.network.BackendType)
	if err != nil {
		return nil, err
	}
	return b.RegisterNetwork(ctx, new(sync.WaitGroup), d.network)
}

// serveHealth answers /healthz until ctx ends.
func (d *daemon) serveHealth(ctx context.Context) error {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", d.health)
	if err != nil {
		return fmt.Errorf("cannot serve /healthz: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		if !d.ready.Load() {
			http.Error(w, "the pod network is not up yet, or the node has no Node object any more: the log says which", http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte("ok"))
	})
	server := &http.Server{Handler: mux, ReadHeaderTimeout: lastRetry}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	go func() { _ = server.Serve(l) }()
	return nil
}

// step is one thing that must succeed before the next is tried.
type step struct {
	name string
	do   func(context.Context) error
}

// retry tries until the step succeeds or ctx ends, and logs a reason only
// when it changes.
func (s step) retry(ctx context.Context) error {
	last := ""
	for delay := firstRetry; ; delay = min(2*delay, lastRetry) {
		err := s.do(ctx)
		if err == nil {
			klog.Infof("done: %s", s.name)
			return nil
		}
		if err.Error() != last {
			last = err.Error()
			klog.Warningf("cannot %s yet: %v", s.name, err)
		}
		timer := time.NewTimer(delay)
		select {
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		case <-timer.C:
		}
	}
}
