package vip

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/pause"
)

const (
	// leavePatience bounds a move between balancers: keepalived moves the address within an interval and a bit.
	leavePatience = 5 * time.Second
	lookEvery     = 50 * time.Millisecond
)

// Balancer is a Holder on which keepalived keeps the address.
type Balancer struct {
	Holder
	Watch *loadbalancer.Watch
}

// Obey does this balancer's part of a move: it hands over, expects the address, or stands back. An order that names no former holder
// means this one. Errors are as those of Move.
func (b Balancer) Obey(ctx context.Context, o agent.LeadOrder) (agent.LeadMoved, error) {
	if o.Program != agent.LeadVIP {
		return agent.LeadMoved{}, &cluster.Problem{What: fmt.Sprintf("%s leads no %q: it is a balancer", b.Self, o.Program), Exit: cluster.ExitUsage}
	}
	h, err := b.handover(cmp.Or(o.From, b.Self), o.To)
	if err != nil {
		return agent.LeadMoved{}, err
	}
	switch b.Watch.Router.Self {
	case h.To:
		b.Watch.Expect(h)
		return agent.LeadMoved{}, nil
	case h.From:
		return agent.LeadMoved{Leader: o.To}, b.Move(ctx, o.To)
	}
	return agent.LeadMoved{}, b.standBack(ctx, h, o.To)
}

// handover has the addresses of both balancers.
func (b Balancer) handover(from, to string) (loadbalancer.Handover, error) {
	var at [2]netip.Addr
	for i, name := range []string{from, to} {
		n, err := b.node(name, cluster.RoleBalancer)
		if err != nil {
			return loadbalancer.Handover{}, err
		}
		at[i], _ = netip.ParseAddr(n.Address) // Validate has seen to it
	}
	return loadbalancer.Handover{From: at[0], To: at[1]}, nil
}

// Move is that of a Mover. The address leaves this balancer, and all others but one, until that one has it.
func (b Balancer) Move(ctx context.Context, to string) error {
	h, err := b.handover(b.Self, to)
	if err != nil {
		return err
	}
	if s := b.Watch.Status(ctx); s.State != cluster.VIPActive {
		return &cluster.Problem{What: "the virtual IP is not at " + b.Self, Do: "kuorum leader", Exit: cluster.ExitRefused}
	}
	limited, cancel := context.WithTimeout(ctx, leavePatience)
	defer cancel()
	b.announce(limited, to)
	err = b.Watch.Leave(limited, h, func(ctx context.Context) error { return b.awaitAt(ctx, to) })
	if err != nil {
		return &cluster.Problem{
			What: to + " has not taken the virtual IP", Err: err, Why: fmt.Sprintf("it had %v", leavePatience),
			Do: "kuorum logs " + to + " keepalived", Exit: cluster.ExitRefused,
		}
	}
	return nil
}

// announce tells the other balancers of a handover. One that does not answer may be
// quicker than the one that is wished for.
func (b Balancer) announce(ctx context.Context, to string) {
	limited, cancel := context.WithTimeout(ctx, preparePatience)
	defer cancel()
	order := agent.LeadOrder{Program: agent.LeadVIP, From: b.Self, To: to}
	var all sync.WaitGroup
	for _, n := range b.Spec().Balancers() {
		if n.Name == b.Self {
			continue
		}
		all.Go(func() {
			if err := b.Agents.Call(limited, n.Address, agent.StandbyPath, order, nil); err != nil {
				b.Log.Info("a balancer does not know of the handover of the virtual IP", "balancer", n.Name, "reason", err)
			}
		})
	}
	all.Wait()
}

// standBack has this balancer leave the address to another one until that has it, or
// the holder keeps it. It returns when keepalived has been told.
func (b Balancer) standBack(ctx context.Context, h loadbalancer.Handover, to string) error {
	told := make(chan error, 2)
	err := b.Watch.Do(ctx, func(ctx context.Context) {
		limited, cancel := context.WithTimeout(ctx, leavePatience)
		defer cancel()
		told <- b.Watch.Leave(limited, h, func(ctx context.Context) error {
			told <- nil
			return b.awaitAt(ctx, to)
		})
	})
	if err != nil {
		return err
	}
	return <-told
}

// awaitAt waits until the agent of a balancer says that the address is there.
func (b Balancer) awaitAt(ctx context.Context, name string) error {
	n, _ := b.Spec().Node(name)
	for more := true; more; more = pause.For(ctx, lookEvery) {
		for _, r := range b.Agents.Reports(ctx, []cluster.Node{n}) {
			if r.Status != nil && r.Status.VIP != nil && r.Status.VIP.State == cluster.VIPActive {
				return nil
			}
		}
	}
	return ctx.Err()
}
