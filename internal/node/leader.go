package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/apiservice"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/kubeapi"
	"kuorum/internal/lease"
	"kuorum/internal/parting"
	"kuorum/internal/supervise"
	"kuorum/internal/tickle"
)

// balancer is where a server reaches an API server also when its own does not work.
const balancer = "https://127.0.0.1:"

func throughBalancer(api *kubeapi.Client) *kubeapi.Client {
	return api.Through(balancer + strconv.Itoa(component.PortAPI))
}

// yieldPatience is how much longer a server takes to stop for its successors.
const yieldPatience = 4 * time.Second

// mourn has the lease of a program given up as soon as it is seen to be dead: the
// others would wait for its end. What the agent finds dead as it starts counts as
// well, so that a server that comes back from a power cut does not wait for itself.
func (a *Agent) mourn(processes []supervise.Process) []supervise.Process {
	if a.server == nil {
		return processes
	}
	elections := a.machine.Spec.Elections()
	for i, p := range processes {
		if e, ok := elections[p.Name]; ok {
			processes[i].Died = lease.Latest(e, func(ctx context.Context, at time.Time) { a.releaseLease(ctx, p.Name, e, at) })
		}
	}
	return processes
}

func (a *Agent) releaseLease(ctx context.Context, program string, e cluster.LeaderElection, died time.Time) {
	if !a.joined() {
		return // the machine whose name and place this one takes may live still
	}
	why, err := lease.Release(ctx, a.server.leases, e, lease.Death{Host: a.machine.Node.Name, At: died})
	switch {
	case err != nil && ctx.Err() == nil:
		a.options.Log.Info("the lease of a dead component is left to run out", "component", program, "reason", err)
	case err == nil && why == "":
		a.options.Log.Info("the lease of a dead component is released", "component", program)
		a.explain(ctx, program, e, fmt.Sprintf("%s of %s died, and its agent gave the lease up", program, a.machine.Node.Name))
	case err == nil:
		a.options.Log.Debug("the lease of a dead component is left alone", "component", program, "reason", why)
	}
}

// fence ends this server's scheduler or controller-manager when it has lost its lease, until ctx ends.
func (a *Agent) fence(ctx context.Context) {
	var all sync.WaitGroup
	for program, e := range a.machine.Spec.Elections() {
		f := lease.Fence{
			Self: a.machine.Node.Name, Election: e, API: throughBalancer(a.server.api.Client),
			Process: func() (int, time.Time) { return a.supervisor.Runs(program) },
			Kill: func(pid int, heir string) {
				if a.supervisor.Signal(program, pid, syscall.SIGKILL) {
					a.options.Log.Warn("a component that has lost its lease is killed", "component", program, "pid", pid, "leader", heir)
				}
			},
		}
		all.Go(func() { f.Run(ctx) })
	}
	all.Wait()
}

// electionOf is how the servers elect one of that program.
func (a *Agent) electionOf(program string) (cluster.LeaderElection, error) {
	e, ok := a.machine.Spec.Elections()[program]
	if !ok {
		return e, &cluster.Problem{What: fmt.Sprintf("no leader is elected among %q", program), Exit: cluster.ExitUsage}
	}
	return e, nil
}

// mayMoveLeads is nil when the caller may: a server, by the node's own cluster.yaml,
// or an administrator.
func (a *Agent) mayMoveLeads(r *http.Request) error {
	if a.fromServer(r) {
		return nil
	}
	return a.commands(r)
}

func (a *Agent) moveLeader(r *http.Request, in lease.Order) (lease.Moved, error) {
	if err := a.mayMoveLeads(r); err != nil {
		return lease.Moved{}, err
	}
	if in.Program == lease.VIP {
		return lease.Moved{Leader: in.To}, a.moveVIP(r.Context(), balancerControl, in.To)
	}
	return a.handOver(r.Context(), in, "handed over by order")
}

// handOver gives the lead of a program to another server, if it is this one's; why is
// written down.
func (a *Agent) handOver(ctx context.Context, o lease.Order, why string) (lease.Moved, error) {
	e, err := a.electionOf(o.Program)
	if err != nil {
		return lease.Moved{}, err
	}
	spec := a.spec.Load()
	heir, err := lease.Heir(spec, a.agents.Reports(ctx, spec.Servers()), o, a.machine.Node.Name)
	if err != nil {
		return lease.Moved{}, err
	}
	ended := false // it may lead no more
	hand := lease.Hand{
		Self: a.machine.Node.Name, Program: o.Program, Election: e, API: a.server.leases,
		Restart: func(ctx context.Context, program string, between func(context.Context) error) error {
			ended = true
			return a.supervisor.Restart(ctx, program, between)
		},
		Standby: func(ctx context.Context) error {
			return a.agents.Call(ctx, heir.Address, lease.StandbyPath, lease.Order{Program: o.Program, To: heir.Name}, nil)
		},
	}
	leader, err := hand.Over(ctx, heir.Name)
	if err == nil && ended {
		a.options.Log.Info("a lead was handed over", "component", o.Program, "to", heir.Name, "leader", leader)
		a.explain(ctx, o.Program, e, why)
	}
	return lease.Moved{Leader: leader}, err
}

// restartStandby starts this server's standby again, unless it leads by now.
func (a *Agent) restartStandby(r *http.Request, in lease.Order) (nothing, error) {
	if err := a.mayMoveLeads(r); err != nil {
		return nothing{}, err
	}
	if in.Program == lease.VIP {
		return nothing{}, a.expectVIP(r.Context(), in)
	}
	e, err := a.electionOf(in.Program)
	if err != nil {
		return nothing{}, err
	}
	if record, err := lease.Read(r.Context(), a.server.leases, e); err == nil && record.Holder() == a.machine.Node.Name {
		return nothing{}, nil
	}
	if err := a.supervisor.Restart(r.Context(), in.Program, nil); err != nil {
		return nothing{}, &cluster.Problem{What: in.Program + " of " + a.machine.Node.Name + " cannot take the lead now", Err: err, Do: "kuorum status", Exit: cluster.ExitRefused}
	}
	return nothing{}, nil
}

// yieldLeads hands over what this server leads before it stops in order: the others
// would notice within seconds only. What fails is left to them.
func (a *Agent) yieldLeads(ctx context.Context) {
	if !a.hasHeirs() {
		return
	}
	var api sync.WaitGroup
	api.Go(func() { a.yieldAPI(ctx) })
	atOnce(ctx, a.yieldVIP, a.yieldService, a.yieldLeases)
	api.Wait()
}

// yieldOutdated hands over what those components lead here, before they are replaced. Each starts once more meanwhile.
func (a *Agent) yieldOutdated(ctx context.Context, components ...string) {
	if a.hasHeirs() {
		atOnce(ctx, func(ctx context.Context) { a.yieldLeasesOf(ctx, components, "replaces it") })
	}
}

// hasHeirs tells whether this is a server whose work others can take.
func (a *Agent) hasHeirs() bool {
	return a.server != nil && !a.place.astray && a.joined() && len(a.spec.Load().Servers()) > 1
}

// atOnce gives each task all of yieldPatience: one that waits for a silent server takes none of another's.
func atOnce(ctx context.Context, tasks ...func(context.Context)) {
	limited, cancel := context.WithTimeout(ctx, yieldPatience)
	defer cancel()
	var all sync.WaitGroup
	for _, task := range tasks {
		all.Go(func() { task(limited) })
	}
	all.Wait()
}

// yieldLeases hands over the lead of each program that leads here.
func (a *Agent) yieldLeases(ctx context.Context) {
	a.yieldLeasesOf(ctx, []string{cluster.SchedulerName, cluster.ControllerManagerName}, "stops")
}

// yieldLeasesOf passes over components that elect no leader. What this server does is written down as the reason.
func (a *Agent) yieldLeasesOf(ctx context.Context, components []string, does string) {
	var all sync.WaitGroup
	for program, e := range a.machine.Spec.Elections() {
		if !slices.Contains(components, program) {
			continue
		}
		all.Go(func() {
			record, err := lease.Read(ctx, a.server.leases, e)
			if err == nil && record.Holder() == a.machine.Node.Name {
				_, err = a.handOver(ctx, lease.Order{Program: program}, "handed over, since "+a.machine.Node.Name+" "+does)
			}
			if err != nil {
				a.options.Log.Info("a lead is not handed over", "component", program, "reason", err)
			}
		})
	}
	all.Wait()
}

// yieldAPI has the balancers of all servers and workers send the clients of this one's API server
// elsewhere before that stops: it answers some with an error while it does.
func (a *Agent) yieldAPI(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, parting.Patient+time.Second)
	defer cancel()
	var all sync.WaitGroup
	for _, n := range a.spec.Load().Spec.Nodes {
		if !n.Role.RunsPods() {
			continue
		}
		all.Go(func() {
			err := a.agents.Call(ctx, n.Address, apiservice.PartPath, apiservice.Parting{Name: a.machine.Node.Name}, nil)
			if err != nil {
				a.options.Log.Info("clients of this API server are not sent elsewhere", "by", n.Name, "reason", err)
			}
		})
	}
	all.Wait()
}

// partFrom answers apiservice.PartPath.
func (a *Agent) partFrom(balancer endpoint.Control) http.HandlerFunc {
	return agent.Handle(func(r *http.Request, in apiservice.Parting) (nothing, error) {
		if err := a.mayMoveLeads(r); err != nil {
			return nothing{}, err
		}
		n, ok := a.spec.Load().Node(in.Name)
		if !ok || n.Role != cluster.RoleServer {
			return nothing{}, &cluster.Problem{What: fmt.Sprintf("%q is no server", in.Name), Exit: cluster.ExitUsage}
		}
		err := balancer.Part(r.Context(), net.JoinHostPort(n.Address, strconv.Itoa(component.PortAPIServer)))
		if err != nil {
			return nothing{}, &cluster.Problem{What: "the balancer of " + a.machine.Node.Name + " does not send the clients of " + in.Name + " elsewhere", Err: err, Do: "kuorum status", Exit: cluster.ExitRefused}
		}
		return nothing{}, nil
	})
}

// askVIP asks this machine's balancer, which knows all of the virtual IP.
func askVIP(ctx context.Context, address string) *cluster.VIPStatus {
	var s cluster.VIPStatus
	if err := endpoint.Ask(ctx, component.EndpointStatus+endpoint.VIPPath, &s); err != nil {
		return &cluster.VIPStatus{Address: address, Error: err.Error()}
	}
	return &s
}

// preparePatience is for the heir of the virtual IP; without an answer the address
// moves all the same.
const preparePatience = 2 * time.Second

// moveVIP hands the virtual IP over to another server, if it is here. Connections with
// it stay alive where that one is prepared for them. The error is a *cluster.Problem:
// ExitUsage for what is no server, ExitRefused if the balancer does not, ExitNoQuorum
// if it does not answer.
func (a *Agent) moveVIP(ctx context.Context, balancer endpoint.Control, to string) error {
	if a.vip != nil { // here keepalived has it
		return a.passAddress(ctx, lease.Order{Program: lease.VIP, To: to})
	}
	heir, ok := a.spec.Load().Node(to)
	if !ok || heir.Role != cluster.RoleServer {
		return &cluster.Problem{What: fmt.Sprintf("%q is no server", to), Exit: cluster.ExitUsage}
	}
	order := lease.Order{Program: lease.VIP, To: to, From: a.machine.Node.Name, NoIPv6: a.noIPv6.Load()}
	preparing, cancel := context.WithTimeout(ctx, preparePatience)
	defer cancel()
	prepared := a.agents.Call(preparing, heir.Address, lease.StandbyPath, order, nil)
	if prepared != nil {
		a.options.Log.Warn("connections with the virtual IP end as it moves", "to", to, "reason", prepared)
	}
	err := balancer.Move(ctx, heir.Address, prepared == nil)
	switch {
	case errors.Is(err, endpoint.ErrSilent):
		return &cluster.Problem{What: "the balancer of " + a.machine.Node.Name + " does not move the virtual IP", Err: err, Do: "kuorum status", Exit: cluster.ExitNoQuorum}
	case err != nil:
		return &cluster.Problem{What: "the virtual IP is not moved to " + to, Err: err, Do: "kuorum leader", Exit: cluster.ExitRefused}
	}
	return nil
}

// expectVIP prepares this server's balancer for the virtual IP of another server.
func (a *Agent) expectVIP(ctx context.Context, o lease.Order) error {
	holder, ok := a.spec.Load().Node(o.From)
	if !ok || holder.Role != cluster.RoleServer {
		return &cluster.Problem{What: fmt.Sprintf("%q is no server", o.From), Exit: cluster.ExitUsage}
	}
	return balancerControl.Expect(ctx, holder.Address, o.NoIPv6)
}

// yieldVIP hands the virtual IP over before this server stops, if it is here, to one
// whose balancer reaches the API.
func (a *Agent) yieldVIP(ctx context.Context) {
	spec := a.spec.Load()
	if !a.machine.Spec.ServersHoldVIP() {
		return
	}
	if s := askVIP(ctx, ""); s.State != cluster.VIPActive {
		return
	}
	a.passVIP(ctx, balancerControl, a.agents.Reports(ctx, spec.Servers()))
}

// passVIP hands the virtual IP over to the first other node that can have it and
// takes it.
func (a *Agent) passVIP(ctx context.Context, balancer endpoint.Control, nodes []cluster.NodeReport) {
	for _, r := range cluster.VIPHeirs(nodes, a.machine.Node.Name) {
		err := a.moveVIP(ctx, balancer, r.Name)
		if err == nil {
			a.options.Log.Info("the virtual IP was handed over", "to", r.Name)
			return
		}
		a.options.Log.Info("the virtual IP is not handed over", "to", r.Name, "reason", err)
	}
}

// balancerControl is that of this machine's balancer.
const balancerControl endpoint.Control = component.EndpointSocket

func newsSince(path string, since uint64) string {
	return path + "?since=" + strconv.FormatUint(since, 10)
}

// clientsPath answers GET with the clients of the virtual IP here, as
// endpoint.ClientsPath does. It is for servers, and takes until there is news.
const clientsPath = "/v1/vip/clients"

// tellClients answers other servers until ctx ends, which is when the agent does:
// nobody waits for those who wait for news.
func (a *Agent) tellClients(ctx context.Context, balancer endpoint.Control) http.HandlerFunc {
	return agent.Handle(func(r *http.Request, _ nothing) (tickle.List, error) {
		if err := a.mayMoveLeads(r); err != nil {
			return tickle.List{}, err
		}
		asking, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		since, _ := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64) // no number: nothing is known
		return balancer.Clients(asking, since)
	})
}

// learnClients tells this server's balancer whom the others serve at the virtual IP,
// so that it can reset them when the address comes here. All others are asked, not
// the holder alone: the one that will be holder next is asked already, and one
// without clients has no news.
func (a *Agent) learnClients(ctx context.Context) {
	if !a.machine.Spec.ServersHoldVIP() {
		return
	}
	a.clientLearner(balancerControl).Run(ctx, a.otherServers)
}

func (a *Agent) clientLearner(balancer endpoint.Control) tickle.Learner {
	ask := func(ctx context.Context, server netip.Addr, since uint64) (list tickle.List, err error) {
		return list, a.agents.Call(ctx, server.String(), newsSince(clientsPath, since), nil, &list)
	}
	return tickle.Learner{Ask: ask, Tell: balancer.Tell, Log: a.options.Log}
}

// otherServers are where they are now.
func (a *Agent) otherServers() []netip.Addr { return a.others(a.spec.Load().Servers()) }

// others is where these nodes are, without this one.
func (a *Agent) others(nodes []cluster.Node) (others []netip.Addr) {
	for _, n := range nodes {
		if address, err := netip.ParseAddr(n.Address); err == nil && n.Name != a.machine.Node.Name {
			others = append(others, address)
		}
	}
	return others
}
