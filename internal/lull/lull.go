// Package lull is a moment in which balancers hold back what clients send, so that the lead of etcd
// can change hands while no write is on its way. A leader that hands over drops what is proposed meanwhile
// (Ongaro's thesis, 3.10) and tells no other member: such a write waits for seconds, and fails. See ADR 0047.
package lull

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

// Order is what a balancer is told of a lull. It has been carried out when that answers.
type Order string

// The orders.
const (
	Begin Order = "/lull"
	End   Order = "/lull/end"
)

// Path of a server's or worker's agent takes the order by POST without arguments, from a server, a node with a member of etcd, or an administrator.
func (o Order) Path() string { return "/v1" + string(o) }

const (
	// length is that of a lull that nobody ends: who has begun it may die.
	length = 90 * time.Millisecond
	// ebb is the time that requests get to reach etcd's leader, when they have passed a balancer just before.
	ebb = 40 * time.Millisecond
	// stragglers is by how much the lulls of balancers may begin apart. The
	// rest of one, after this and ebb, is for the handover.
	stragglers = 20 * time.Millisecond
	// latecomers is how long others are waited for at first, when a server has answered: a busy agent may have to shake hands.
	latecomers = 200 * time.Millisecond
	// patience bounds each asking.
	patience = 500 * time.Millisecond
	// mostWorkers are asked, at a millisecond or two for each handshake. Hundreds would make the servers late, whose lulls count most.
	mostWorkers = 32
)

// Gate is where what clients send waits during a lull. The zero value is open. It may be used by several goroutines.
type Gate struct {
	last atomic.Pointer[moment] // nil: there was none
}

// moment is one lull.
type moment struct {
	over <-chan struct{}
	end  func()
}

// Begin shuts the gate for 90 ms from now, or until End. It does not block.
func (g *Gate) Begin() {
	lasting, end := context.WithTimeout(context.Background(), length)
	if before := g.last.Swap(&moment{lasting.Done(), end}); before != nil {
		context.AfterFunc(lasting, before.end)
	}
}

// End lets all pass that wait. It does not block, and does nothing to a gate that is open.
func (g *Gate) End() {
	if last := g.last.Load(); last != nil {
		last.end()
	}
}

// Shut is closed when the present lull is over; nil if there is none. Who has waited for that passes without asking again:
// lulls that follow each other starve nobody.
func (g *Gate) Shut() <-chan struct{} {
	last := g.last.Load()
	if last == nil {
		return nil
	}
	select {
	case <-last.over:
		return nil
	default:
		return last.over
	}
}

// Tell gives an order to the balancer of a node. It must end with its context; it is called for all nodes at a time, and not waited for beyond that.
// It should keep its connections: only the first order has time for handshakes.
type Tell func(context.Context, cluster.Node, Order) error

// Await has a lull begin at the balancers of the servers, and of the workers unless they are over 32, and returns when etcd's lead should be handed over: 40 to
// 60 ms after the first server's has begun. If one is late for that, all that have answered are asked once more: the busiest, whose lull counts
// most, is the likeliest to be. Where none answers it returns at once or after half a second, and the handover
// is as etcd's own. end is for when there is a new leader; it blocks for 90 ms at most.
func Await(ctx context.Context, spec *cluster.Spec, tell Tell) (end func()) {
	nodes := spec.Servers()
	if workers := spec.Workers(); len(workers) <= mostWorkers {
		nodes = slices.Concat(nodes, workers)
	}
	answered, first := begin(ctx, nodes, tell, latecomers)
	begun := answered
	if time.Since(first) > stragglers {
		begun, _ = begin(ctx, answered, tell, stragglers)
	}
	if len(begun) > 0 {
		pause.For(ctx, ebb)
	}
	return func() {
		ctx, cancel := context.WithTimeout(ctx, length)
		defer cancel()
		var all sync.WaitGroup
		for _, n := range answered {
			all.Go(func() { _ = tell(ctx, n, End) }) // then it ends by the clock
		}
		all.Wait()
	}
}

// begin returns the nodes whose lull has begun, within that time after the first server's, and when the first of all did. An idle worker
// answers long before busy servers do, and must not have them given up.
func begin(ctx context.Context, nodes []cluster.Node, tell Tell, within time.Duration) (begun []cluster.Node, first time.Time) {
	ctx, enough := context.WithTimeout(ctx, patience)
	defer enough()
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, n := range nodes {
		all.Go(func() {
			if tell(ctx, n, Begin) != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if begun = append(begun, n); len(begun) == 1 {
				first = time.Now()
			}
			if n.Role == cluster.RoleServer {
				time.AfterFunc(within, enough)
			}
		})
	}
	all.Wait()
	return begun, first
}
