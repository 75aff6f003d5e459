package node

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/apiservice"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/etcd"
	"kuorum/internal/history"
	"kuorum/internal/kubeapi"
	"kuorum/internal/lease"
	"kuorum/internal/parting"
	"kuorum/internal/supervise"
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
			processes[i].Died = lease.Latest(e, func(ctx context.Context, at time.Time, backoff time.Duration) {
				a.releaseLease(ctx, p.Name, e, at)
				a.fillVacancy(ctx, p.Name, e, at, backoff)
			})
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

// fillVacancy keeps a free lease from waiting for a program that dies again and again, or for a standby's next look.
func (a *Agent) fillVacancy(ctx context.Context, program string, e cluster.LeaderElection, died time.Time, backoff time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, yieldPatience)
	defer cancel()
	vacant := func() bool { return lease.Vacant(ctx, a.server.leases, e, died, backoff) }
	if !vacant() || !a.hasHeirs() {
		return
	}
	spec := a.spec.Load()
	heir, ok := lease.Spare(spec, a.agents.Reports(ctx, spec.Servers()), program, a.machine.Node.Name)
	if !ok || !vacant() { // a silent server's report is waited for
		return
	}
	err := a.callStandby(ctx, program, heir)
	a.options.Log.Info("a standby is called for a component that keeps dying", "component", program, "of", heir.Name, "error", err)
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

func (a *Agent) moveLeader(r *http.Request, in agent.LeadOrder) (agent.LeadMoved, error) {
	if err := a.mayMoveLeads(r); err != nil {
		return agent.LeadMoved{}, err
	}
	if in.Program == agent.LeadVIP {
		return agent.LeadMoved{Leader: in.To}, a.vipServer(balancerControl).Move(r.Context(), in.To)
	}
	return a.handOver(r.Context(), in, "handed over by order", a.supervisor.Restart)
}

// handOver gives the lead of a program to another server, if it is this one's; why is
// written down.
func (a *Agent) handOver(ctx context.Context, o agent.LeadOrder, why string, restart supervise.Restarter) (agent.LeadMoved, error) {
	e, err := a.electionOf(o.Program)
	if err != nil {
		return agent.LeadMoved{}, err
	}
	heir, err := a.heir(ctx, o)
	if err != nil {
		return agent.LeadMoved{}, err
	}
	ended := false // it may lead no more
	hand := lease.Hand{
		Self: a.machine.Node.Name, Program: o.Program, Election: e, API: a.server.leases,
		Restart: func(ctx context.Context, program string, between func(context.Context) error) error {
			ended = true
			return restart(ctx, program, between)
		},
		Standby: func(ctx context.Context) error { return a.callStandby(ctx, o.Program, heir) },
	}
	leader, err := hand.Over(ctx, heir.Name)
	if err == nil && ended {
		a.options.Log.Info("a lead was handed over", "component", o.Program, "to", heir.Name, "leader", leader)
		a.explain(ctx, o.Program, e, why)
	}
	return agent.LeadMoved{Leader: leader}, err
}

func (a *Agent) heir(ctx context.Context, o agent.LeadOrder) (cluster.Node, error) {
	spec := a.spec.Load()
	return lease.Heir(spec, a.agents.Reports(ctx, spec.Servers()), o, a.machine.Node.Name)
}

func (a *Agent) callStandby(ctx context.Context, program string, heir cluster.Node) error {
	return a.agents.Call(ctx, heir.Address, agent.StandbyPath, agent.LeadOrder{Program: program, To: heir.Name}, nil)
}

// restartStandby starts this server's standby again, unless it leads by now.
func (a *Agent) restartStandby(r *http.Request, in agent.LeadOrder) (nothing, error) {
	if err := a.mayMoveLeads(r); err != nil {
		return nothing{}, err
	}
	if in.Program == agent.LeadVIP {
		return nothing{}, a.vipServer(balancerControl).Expect(r.Context(), in)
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
// would notice within seconds only. What fails is left to them. A program that has led stays away until ctx ends.
func (a *Agent) yieldLeads(ctx context.Context) {
	if !a.hasHeirs() {
		return
	}
	var api sync.WaitGroup
	api.Go(func() { a.yieldAPI(ctx) })
	atOnce(ctx, a.yieldVIP, a.yieldService, a.yieldLeases(ctx))
	api.Wait()
}

// yieldOutdated hands over what those components lead here, before they are replaced. Each starts once more meanwhile.
func (a *Agent) yieldOutdated(ctx context.Context, components ...string) {
	if a.hasHeirs() {
		atOnce(ctx, func(ctx context.Context) { a.yieldLeasesOf(ctx, components, "replaces it", a.supervisor.Restart) })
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

// yieldLeases is the task of handing over the lead of each program that leads here, which then stays away until away ends.
func (a *Agent) yieldLeases(away context.Context) func(context.Context) {
	return func(ctx context.Context) {
		a.yieldLeasesOf(ctx, []string{cluster.SchedulerName, cluster.ControllerManagerName}, "stops", a.supervisor.RestartAfter(away))
	}
}

// yieldLeasesOf passes over components that elect no leader. What this server does is written down as the reason.
func (a *Agent) yieldLeasesOf(ctx context.Context, components []string, does string, restart supervise.Restarter) {
	var all sync.WaitGroup
	for program, e := range a.machine.Spec.Elections() {
		if !slices.Contains(components, program) {
			continue
		}
		all.Go(func() {
			record, err := lease.Read(ctx, a.server.leases, e)
			if err == nil && record.Holder() == a.machine.Node.Name {
				_, err = a.handOver(ctx, agent.LeadOrder{Program: program}, "handed over, since "+a.machine.Node.Name+" "+does, restart)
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

// historyFile is where the agent writes down who leads.
const historyFile = component.VarDir + "/history/leaders.jsonl"

// keepHistory writes down who leads until ctx ends. A worker sees nothing of it.
func (a *Agent) keepHistory(ctx context.Context) {
	if a.server == nil && a.member == nil {
		return
	}
	w := history.Watch{Book: a.book, Log: a.options.Log, Look: a.sights}
	w.Run(ctx)
}

// sights are who leads as this node can see it at little cost: its own member and its
// own API server tell, the latter from its cache.
func (a *Agent) sights(ctx context.Context) []history.Sight {
	limited, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	var list []history.Sight
	if a.member != nil {
		list = append(list, a.member.led.look(limited, a.member.etcd)...)
	}
	if a.server == nil {
		return list
	}
	for _, l := range a.server.leaders(limited, a.machine.Spec.Elections()) {
		list = append(list, sightOf(l))
	}
	return list
}

func sightOf(l cluster.LeaseStatus) history.Sight {
	return history.Sight{
		What: ledWord(l.Name), Holder: l.Holder, Term: uint64(max(0, l.Transitions)), //nolint:gosec // not negative
		Since: l.Since, Renewed: l.Renewed, Lasts: time.Duration(l.Lasts),
	}
}

// ledWord is what a program is called where its leaders are.
func ledWord(program string) string { return strings.TrimPrefix(program, "kube-") }

// ledMember is who was seen to lead etcd. It is its watcher's own.
type ledMember struct {
	id    string
	sight history.Sight
}

// members is a member that is asked, an etcd.Client but for tests.
type members interface {
	Statuses(ctx context.Context) []cluster.EtcdStatus
	Status(ctx context.Context) cluster.EtcdStatus
	Agrees(ctx context.Context) bool
}

// look asks for the names of members only when another leads, or in another term.
func (l *ledMember) look(ctx context.Context, own members) []history.Sight {
	began := time.Now() // the Book may learn of a handover before it is told of this
	s := etcd.Newest(own.Statuses(ctx))
	if s.Error != "" || s.Leader == "" {
		return nil
	}
	if s.Leader != l.id || s.Term != l.sight.Term {
		if !own.Agrees(ctx) { // a member names a new leader at once, and the term of the last entry that it has applied
			return nil
		}
		s = own.Status(ctx)
		i := slices.IndexFunc(s.Members, func(m cluster.EtcdMember) bool { return m.ID == s.Leader })
		if i < 0 || s.Members[i].Name == "" {
			return nil // a learner does not tell
		}
		l.id, l.sight = s.Leader, history.Sight{What: history.Etcd, Holder: s.Members[i].Name, Term: s.Term}
	}
	l.sight.Since = began
	return []history.Sight{l.sight}
}

// explain writes down why the lead of a program has just gone from here. What came of
// it is asked for: another server may have taken it by now.
func (a *Agent) explain(ctx context.Context, program string, e cluster.LeaderElection, why string) {
	r, err := lease.Read(ctx, a.server.leases, e)
	if err == nil {
		err = a.book.Explain(history.Sight{
			What: ledWord(program), Holder: r.Holder(), Term: uint64(max(0, r.Transitions)), //nolint:gosec // not negative
			Since: r.Acquired, From: a.machine.Node.Name,
		}, why)
	}
	if err != nil {
		a.options.Log.Info("why a lead has gone from here is not written down", "component", program, "reason", err)
	}
}

// tellHistory answers history.Path.
func (a *Agent) tellHistory(*http.Request, nothing) (history.Account, error) {
	return a.book.Account(func(address string) string {
		for _, n := range a.spec.Load().Spec.Nodes {
			if n.Address == address {
				return n.Name
			}
		}
		return ""
	})
}
