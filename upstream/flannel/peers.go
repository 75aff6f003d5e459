package main

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/klog/v2"
)

// peers are the other machines, and what the backend has yet to hear of them. Several goroutines may use it, once own is set.
type peers struct {
	network *subnet.Config
	own     peer
	news    chan struct{} // there are events

	mu     sync.Mutex
	known  map[types.UID]*peer
	events []lease.Event
}

type peer struct {
	name    string
	lease   *lease.Lease // the last that could be followed; nil: none
	refused string       // why a later one could not
	misses  int          // looks in a row that found no whole way to it
}

func newPeers(network *subnet.Config) *peers {
	return &peers{network: network, news: make(chan struct{}, 1), known: map[types.UID]*peer{}}
}

// replace takes all Nodes that there are. Of two new ones that clash the older counts.
func (p *peers) replace(nodes []v1.Node) {
	listed := map[types.UID]bool{}
	for i := range nodes {
		listed[nodes[i].UID] = true
	}
	p.remove(func(uid types.UID) bool { return !listed[uid] })
	slices.SortFunc(nodes, func(a, b v1.Node) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
	})
	for i := range nodes {
		p.see(&nodes[i])
	}
}

func (p *peers) remove(gone func(types.UID) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for uid, other := range p.known {
		if !gone(uid) {
			continue
		}
		if delete(p.known, uid); other.lease != nil {
			p.tell(lease.EventRemoved, other)
		}
	}
}

// see takes a Node as it is now. If its lease cannot be followed, the one before stays.
func (p *peers) see(node *v1.Node) {
	if node.Name == p.own.name || !registered(node) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	other := cmp.Or(p.known[node.UID], &peer{name: node.Name})
	p.known[node.UID] = other
	switch err := p.admit(other, node); {
	case err == nil:
		other.refused = ""
	case err.Error() != other.refused:
		other.refused = err.Error()
		klog.Errorf("the lease of node %q is not followed: %v", node.Name, err)
	}
}

func (p *peers) admit(other *peer, node *v1.Node) error {
	l, err := leaseOf(node, p.network)
	if err != nil || reflect.DeepEqual(&l, other.lease) {
		return err
	}
	if what := clash(l, *p.own.lease); what != "" {
		return fmt.Errorf("it has the %s of this node", what)
	}
	for _, third := range p.known {
		if third == other || third.lease == nil {
			continue
		}
		if what := clash(l, *third.lease); what != "" {
			return fmt.Errorf("it has the %s of node %q", what, third.name)
		}
	}
	other.lease, other.misses = &l, 0
	p.tell(lease.EventAdded, other)
	return nil
}

// mendTries is at how many looks in a row a way is made again. After that it is tried every keepEvery.
const mendTries = 2

// mend has the backend make the ways again that are not among have: it makes each once, and does not look again.
// It names the machines for which that has not helped. There may be more ways than machines, from an earlier run.
func (p *peers) mend(have subnets) (lost []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, other := range p.known {
		if other.lease == nil || have.leadTo(other.lease) {
			other.misses = 0
			continue
		}
		if other.misses++; other.misses > mendTries {
			lost = append(lost, other.name)
		}
		if other.misses <= mendTries || other.misses%int(keepEvery/lookEvery) == 0 {
			klog.Warningf("there is no way to the pods of node %q; it is made again", other.name)
			p.tell(lease.EventAdded, other)
		}
	}
	slices.Sort(lost)
	return lost
}

// tell does not wait for the backend. The caller holds mu.
func (p *peers) tell(what lease.EventType, of *peer) {
	p.events = append(p.events, lease.Event{Type: what, Lease: *of.lease})
	select {
	case p.news <- struct{}{}:
	default:
	}
}

// next blocks until there are events, and hands them over; none: ctx has ended.
func (p *peers) next(ctx context.Context) (events []lease.Event) {
	for len(events) == 0 && ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-p.news:
			p.mu.Lock()
			events, p.events = p.events, nil
			p.mu.Unlock()
		}
	}
	return events
}
