package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/host"
	"kuorum/internal/ledger"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/membership"
	"kuorum/internal/pause"
	"kuorum/internal/pki"
	"kuorum/internal/tickle"
	"kuorum/internal/vip"
)

// What an agent does for what balances its node's clients, our own balancer or HAProxy and keepalived: it moves
// the virtual IP by order, tells who is connected with that, and has the latter two read changed files.

// rememberedVIP is how many of the last changes of the virtual IP a balancer remembers
// at least.
const rememberedVIP = 200

// watchVIP is the watch of a balancer; nil on any other node.
func (a *Agent) watchVIP(m component.Machine) (*loadbalancer.Watch, error) {
	if m.Node.Role != cluster.RoleBalancer {
		return nil, nil //nolint:nilnil // there is none, and that is no error
	}
	w := &loadbalancer.Watch{
		Router: component.Router(m), Here: hasAddress, Reaches: loadbalancer.ReachesAPI,
		Book: ledger.New[cluster.VIPChange](component.VIPHistory, rememberedVIP), Log: a.options.Log,
		Reload: func() bool {
			pid, _ := a.supervisor.Runs("keepalived")
			return !a.noIPv6.Load() && a.supervisor.Signal("keepalived", pid, syscall.SIGHUP)
		},
	}
	return w, w.Settle()
}

func hasAddress(address netip.Addr) (bool, error) {
	have, err := host.Addresses()
	return slices.Contains(have, address), err
}

func (a *Agent) vipHolder() vip.Holder {
	return vip.Holder{Self: a.machine.Node.Name, Spec: a.spec.Load, Agents: a.agents, Log: a.options.Log}
}

func (a *Agent) vipServer(balancer endpoint.Control) vip.Server {
	return vip.Server{Holder: a.vipHolder(), Balancer: balancer, NoIPv6: a.noIPv6.Load()}
}

func (a *Agent) vipBalancer() vip.Balancer { return vip.Balancer{Holder: a.vipHolder(), Watch: a.vip} }

// passVIP hands the virtual IP over to one of those nodes, whatever keeps it here.
func (a *Agent) passVIP(ctx context.Context, nodes []cluster.NodeReport) {
	var by vip.Mover = a.vipServer(balancerControl)
	if a.vip != nil {
		by = a.vipBalancer()
	}
	a.vipHolder().Pass(ctx, by, nodes)
}

// yieldVIP hands the virtual IP over before this server stops, if it is here, to one
// whose balancer reaches the API.
func (a *Agent) yieldVIP(ctx context.Context) {
	if a.machine.Spec.ServersHoldVIP() && vip.Ask(ctx, "").State == cluster.VIPActive {
		a.passVIP(ctx, a.agents.Reports(ctx, a.spec.Load().Servers()))
	}
}

// moveAddress answers agent.LeadPath and agent.StandbyPath on a balancer.
func (a *Agent) moveAddress(r *http.Request, in agent.LeadOrder) (agent.LeadMoved, error) {
	if err := a.mayMoveAddress(r); err != nil {
		return agent.LeadMoved{}, err
	}
	return a.vipBalancer().Obey(r.Context(), in)
}

// mayMoveAddress is nil when the caller may: a balancer, by the node's own cluster.yaml, or
// whoever may move leads.
func (a *Agent) mayMoveAddress(r *http.Request) error {
	caller, _, _ := pki.Peer(r.TLS)
	if n, ok := a.spec.Load().Node(pki.AgentNode(caller)); ok && n.Role == cluster.RoleBalancer && pki.PeerIs(r.TLS, n) {
		return nil
	}
	return a.mayMoveLeads(r)
}

// lookNow answers membership.LookPath once this balancer follows what a quorum agrees on: the error
// is that it does not.
func (a *Agent) lookNow(r *http.Request, _ nothing) (nothing, error) {
	if err := a.mayMoveLeads(r); err != nil {
		return nothing{}, err
	}
	spec, err := a.soonestSpec(r.Context())
	if err != nil {
		return nothing{}, err
	}
	if a.isOurs(spec) && !a.isIn(spec) { // who asks has removed it, so nobody else need be asked
		a.leave()
		return nothing{}, nil
	}
	return nothing{}, a.heed(r.Context(), spec)
}

// soonestSpec is quorumSpec for somebody who waits: it asks all servers at once, and so costs them
// more, but one that is silent keeps nobody.
func (a *Agent) soonestSpec(ctx context.Context) (*cluster.Spec, error) {
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	servers := a.spec.Load().Servers()
	specs, silent := make(chan *cluster.Spec, len(servers)), make(chan error, len(servers))
	for _, n := range servers {
		go func() {
			var spec cluster.Spec
			if err := a.agents.Call(asking, n.Address, membership.SpecPath, nil, &spec); err != nil {
				silent <- fmt.Errorf("%s: %s", n.Name, agent.Explain(err))
				return
			}
			specs <- &spec
		}()
	}
	var errs []error
	for range servers {
		select {
		case spec := <-specs:
			return spec, nil
		case err := <-silent:
			errs = append(errs, err)
		}
	}
	return nil, &cluster.Problem{
		What: a.machine.Node.Name + " cannot learn which nodes the cluster has", Err: errors.Join(errs...), Do: "kuorum status", Exit: cluster.ExitNoQuorum,
	}
}

// keepVIPv6 hands the virtual IPs over whenever this machine has them and no IPv6, and another has that. Its router
// is not impaired for it: where all lose IPv6 at once the first address must fare as before (ADR 0073).
func (a *Agent) keepVIPv6(ctx context.Context) {
	const rest = 10 * time.Second // after a try: one that fails may have cost clients something
	first, _ := netip.ParseAddr(a.machine.Spec.Spec.Endpoint.Address)
	for a.machine.Spec.HoldsVIPv6(a.machine.Node.Name) && pause.For(ctx, lookForAddress) {
		if !a.noIPv6.Load() {
			continue
		}
		if here, _ := hasAddress(first); here {
			unfit := func(r cluster.NodeReport) bool { return r.Status == nil || !r.Status.Ready || r.Status.NoIPv6 }
			a.passVIP(ctx, slices.DeleteFunc(a.agents.Reports(ctx, a.spec.Load().VIPHolders()), unfit))
			pause.For(ctx, rest)
		}
	}
}

// dropVIP is for a server that was removed without having withdrawn: the others do not
// listen to it any more and take the virtual IP, so its balancer ends first of all, after
// those that give their leases up through it.
func (a *Agent) dropVIP(ctx context.Context) {
	if !a.machine.Spec.ServersHoldVIP() || a.server == nil {
		return
	}
	defer a.dropAddresses()
	for _, name := range []string{cluster.ControllerManagerName, cluster.SchedulerName, "endpoint"} {
		if err := a.stopOnly(ctx, name); err != nil {
			a.options.Log.Warn("cannot stop a component of a removed server", "component", name, "error", err)
		}
	}
}

// dropAddresses is for when those that hold the virtual IP and the addresses of Services have ended. One that had to be killed, or was
// dead already, has left them here, where the kernel would answer for them beside their next holder.
func (a *Agent) dropAddresses() {
	spec := a.spec.Load()
	all := append(spec.Spec.Network.LoadBalancers.Pool(), spec.VIPs()...)
	err := host.DropAddresses(all)
	if a.server != nil && a.server.forgetVIP != nil && spec.ServersHoldVIP() {
		err = errors.Join(err, a.server.forgetVIP(spec.VIPs()))
	}
	if err != nil {
		a.options.Log.Warn("this machine may answer for addresses of the cluster until it starts again", "error", err)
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
func (a *Agent) tellClients(ctx context.Context, balancer endpoint.Session) http.HandlerFunc {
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
	balancer := balancerControl.Session()
	defer balancer.Close()
	a.clientLearner(balancer).Run(ctx, a.otherServers)
}

func (a *Agent) clientLearner(balancer endpoint.Session) tickle.Learner {
	servers := a.agents.Watchful()
	ask := func(ctx context.Context, server netip.Addr, since uint64) (list tickle.List, err error) {
		return list, servers.Call(ctx, server.String(), newsSince(clientsPath, since), nil, &list)
	}
	return tickle.Learner{Ask: ask, Tell: balancer.Tell, Log: a.options.Log}
}

// linkOf is the interface of a balancer's address. While that is not here, when nothing is
// started, it is one that keepalived refuses.
func linkOf(n cluster.Node) string {
	if n.Role != cluster.RoleBalancer {
		return ""
	}
	address, err := netip.ParseAddr(n.Address)
	if err != nil {
		return noLink
	}
	link, err := host.LinkOf(address)
	if err != nil {
		return noLink
	}
	return link
}

const noLink = "lo"

// judgeTime is how long a program may take to say whether a file is good.
const judgeTime = 10 * time.Second

// judge asks a component's program whether it would take its new files.
func judge(c component.Component) error {
	for _, f := range c.Files {
		if !f.Reload {
			continue
		}
		if said, err := checkFile(c.Reload.Check, f); err != nil {
			return fmt.Errorf("%s does not take the new %s, and goes on with the one before: %w: %s", c.Name, f.Path, err, bytes.TrimSpace(said))
		}
	}
	return nil
}

// checkFile runs a command with a copy of the file, or with itself if it is in place: that needs no room on the disk.
func checkFile(command []string, f component.File) (said []byte, err error) {
	if has, _ := os.ReadFile(f.Path); !bytes.Equal(has, f.Data) {
		f.Path += ".new"
		if err := host.WriteFile(f.Path, f.Data, f.Mode); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, os.Remove(f.Path)) }()
	}
	limited, cancel := context.WithTimeout(context.Background(), judgeTime)
	defer cancel()
	return exec.CommandContext(limited, command[0], append(slices.Clone(command[1:]), f.Path)...).CombinedOutput()
}

// rewrite writes the files of a component, and has its program read them again if it must
// be told to. Files that it would not take do not take the place of those that it has.
func (a *Agent) rewrite(c component.Component) (err error) {
	defer func() { a.refused = a.refused || err != nil }()
	if c.Reload.Signal == 0 {
		return a.writeOrKeep(c)
	}
	if a.loaded[c.Name] == c.Loaded() {
		return nil
	}
	err = judge(c)
	a.refused = a.refused || err != nil
	if err != nil && a.supervisor != nil {
		return err
	}
	if err != nil { // the agent must come up all the same; a program without files says itself what is wrong
		a.options.Log.Error("cannot follow a change, will try again", "error", err)
		if hasFiles(c) {
			return nil
		}
	}
	if err := writeFiles(c); err != nil {
		return err
	}
	a.loaded[c.Name] = c.Loaded()
	if a.supervisor == nil {
		return nil // see loadWritten
	}
	return a.supervisor.Reload(c.Name, c.Loaded())
}

// loadWritten has programs that run already read what was written before there was a
// supervisor. One whose new files were refused has no digest: it must not count as having read them.
func (a *Agent) loadWritten() error {
	var errs []error
	for _, c := range a.components {
		if c.Reload.Signal != 0 {
			errs = append(errs, a.supervisor.Reload(c.Name, a.loaded[c.Name]))
		}
	}
	return errors.Join(errs...)
}

// hasFiles tells whether a component has been configured before.
func hasFiles(c component.Component) bool {
	return !slices.ContainsFunc(c.Files, func(f component.File) bool {
		_, err := os.Stat(f.Path)
		return err != nil
	})
}
