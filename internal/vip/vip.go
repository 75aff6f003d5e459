// Package vip hands the virtual IP from one node to another, as their agents agree: among servers, whose balancers keep it by
// VRRP of our own (ADR 0026), and among balancers, where keepalived does (ADR 0032). Neither needs an agent to keep it, or to take it from the dead.
package vip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/endpoint"
)

// preparePatience is for the heir of the virtual IP; without an answer the address
// moves all the same.
const preparePatience = 2 * time.Second

// Holder is a node that has the virtual IP in turns with others.
type Holder struct {
	Self   string               // its name
	Spec   func() *cluster.Spec // as the cluster has it now
	Agents *agent.Client
	Log    *slog.Logger
}

// Mover is a Server or a Balancer.
type Mover interface {
	// Move hands the virtual IP over to that node, if it is here, and blocks until that has it. The error is a *cluster.Problem:
	// ExitUsage for a node that cannot have it, ExitRefused if it does not move, ExitNoQuorum if the own balancer does not answer.
	Move(ctx context.Context, to string) error
}

// Pass hands the virtual IP over to the first other one of those nodes that can have it and takes it. What fails is logged.
func (h Holder) Pass(ctx context.Context, by Mover, nodes []cluster.NodeReport) {
	for _, r := range cluster.VIPHeirs(nodes, h.Self) {
		err := by.Move(ctx, r.Name)
		if err == nil {
			h.Log.Info("the virtual IP was handed over", "to", r.Name)
			return
		}
		h.Log.Info("the virtual IP is not handed over", "to", r.Name, "reason", err)
	}
}

// node is the one of that name, if it has that role.
func (h Holder) node(name string, role cluster.Role) (cluster.Node, error) {
	n, ok := h.Spec().Node(name)
	if !ok || n.Role != role {
		return n, &cluster.Problem{What: fmt.Sprintf("%q is no %s", name, role), Exit: cluster.ExitUsage}
	}
	return n, nil
}

// knownSoon is how long a node that joins waits for others to know of it. One that cannot follow, for want of room
// on its disk perhaps, must not keep it for ever: a server's components wait for its balancer.
const knownSoon = 30 * time.Second

// Known makes a probe for a node that joins, until joined says that it has. It is nil once all other holders that answer know of this one.
// Their balancers look at their files once a second, and keepalived takes some time to read its own, so it is nil a while after their agents know.
func (h Holder) Known(joined func() bool) func(context.Context) error {
	var begun, since time.Time // when it was asked first, and when all knew
	return func(ctx context.Context) error {
		if begun.IsZero() {
			begun = time.Now()
		}
		if joined() || time.Since(begun) > knownSoon {
			return nil
		}
		spec := h.Spec()
		if err := unaware(h.Agents.Reports(ctx, spec.VIPHolders()), h.Self, spec.Digest()); err != nil {
			since = time.Time{}
			return err
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < endpoint.FollowInterval {
			return errors.New("the others' virtual routers are about to know of this one")
		}
		return nil
	}
}

// unaware names who follows another cluster.yaml than that with this digest. Who does not answer keeps nobody.
func unaware(reports []cluster.NodeReport, self, digest string) error {
	for _, r := range reports {
		if r.Status != nil && r.Name != self && r.Status.Config != digest {
			return fmt.Errorf("%s does not know of this node yet", r.Name)
		}
	}
	return nil
}
