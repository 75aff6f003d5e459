package vip

import (
	"context"
	"errors"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
)

// Server is a Holder whose own balancer keeps the address.
type Server struct {
	Holder
	Balancer endpoint.Control
	NoIPv6   bool // the machine has lost that family
}

// Ask asks this server's balancer, which knows all of the virtual IP. If that does not answer the status says so, of that address.
func Ask(ctx context.Context, address string) *cluster.VIPStatus {
	var s cluster.VIPStatus
	if err := endpoint.Ask(ctx, component.EndpointStatus+endpoint.VIPPath, &s); err != nil {
		return &cluster.VIPStatus{Address: address, Error: err.Error()}
	}
	return &s
}

// Move is that of a Mover. Connections with the address stay alive where the other server is prepared for them.
func (s Server) Move(ctx context.Context, to string) error {
	heir, err := s.node(to, cluster.RoleServer)
	if err != nil {
		return err
	}
	order := agent.LeadOrder{Program: agent.LeadVIP, To: to, From: s.Self, NoIPv6: s.NoIPv6}
	preparing, cancel := context.WithTimeout(ctx, preparePatience)
	defer cancel()
	prepared := s.Agents.Call(preparing, heir.Address, agent.StandbyPath, order, nil)
	if prepared != nil {
		s.Log.Warn("connections with the virtual IP end as it moves", "to", to, "reason", prepared)
	}
	switch err := s.Balancer.Move(ctx, heir.Address, prepared == nil); {
	case errors.Is(err, endpoint.ErrSilent):
		return &cluster.Problem{What: "the balancer of " + s.Self + " does not move the virtual IP", Err: err, Do: "kuorum status", Exit: cluster.ExitNoQuorum}
	case err != nil:
		return &cluster.Problem{What: "the virtual IP is not moved to " + to, Err: err, Do: "kuorum leader", Exit: cluster.ExitRefused}
	}
	return nil
}

// Expect prepares the balancer for the virtual IP of the server that has sent the order.
func (s Server) Expect(ctx context.Context, o agent.LeadOrder) error {
	holder, err := s.node(o.From, cluster.RoleServer)
	if err != nil {
		return err
	}
	return s.Balancer.Expect(ctx, holder.Address, o.NoIPv6)
}
