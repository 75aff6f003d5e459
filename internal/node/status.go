package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/etcd"
	"kuorum/internal/history"
	"kuorum/internal/host"
	"kuorum/internal/keyring"
	"kuorum/internal/kubeapi"
	"kuorum/internal/lease"
	"kuorum/internal/lull"
	"kuorum/internal/membership"
	"kuorum/internal/outage"
	"kuorum/internal/pause"
	"kuorum/internal/pki"
	"kuorum/internal/supervise"
	"kuorum/internal/vip"
)

// askAPI is how long the agent waits for an answer of its API server.
const askAPI = 10 * time.Second

// nodesPath is where the API has its nodes.
const nodesPath = "/api/v1/nodes/"

// probeTime bounds a status: whoever asks waits little longer (agent.Client),
// and must hear of a component that hangs, not think that the agent does.
const probeTime = time.Second

// Status probes everything now; it blocks for a second at most. What cannot be
// found out is left empty, or says why.
func (a *Agent) Status(ctx context.Context) cluster.NodeStatus {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	s := cluster.NodeStatus{
		Name: a.machine.Node.Name, Role: a.machine.Node.Role, Version: a.options.Version,
		Started: a.started.UTC(), Ready: true, Config: a.spec.Load().Digest(), Rebuilding: membership.Rejoins(a.etc), PodsAway: a.podsAway.Load() > 0,
		Disk: diskStatus(component.DataDirs()...), Certificates: a.certs.Certificates(component.EtcDir), TokenKeys: keyring.TokenKeys(component.EtcDir),
	}
	select {
	case <-a.options.Stop:
		s.Ready, s.Stopping = false, true
	default:
	}
	if a.place.astray {
		s.Ready, s.Lost, s.Addresses = false, a.machine.Node.Address, a.place.addresses
	}
	s.NoIPv6 = a.noIPv6.Load()
	if s.Role.RunsPods() {
		s.Conditions, s.Unwatched = a.conditions.Bad()
	}
	var all sync.WaitGroup
	var states []supervise.State
	all.Go(func() { states = a.supervisor.Probe(ctx) })
	if a.member != nil {
		all.Go(func() {
			s.Etcd = a.member.status(ctx)
			s.Etcd.Elected = a.book.Since(history.Etcd, s.Etcd.Term)
		})
	}
	if a.server != nil {
		all.Go(func() { s.Leaders = a.server.leaders(ctx, a.machine.Spec.Elections()) })
	}
	if a.server != nil && a.machine.Spec.ServersHoldVIP() {
		all.Go(func() { s.VIP = vip.Ask(ctx, a.machine.Spec.Spec.Endpoint.Address) })
	}
	if a.vip != nil {
		all.Go(func() {
			s.VIP = new(a.vip.Status(ctx))
		})
	}
	if a.server != nil && a.server.external != nil {
		all.Go(func() { s.External = a.server.external.status(ctx) })
	}
	all.Wait()
	for _, c := range states {
		told := tell(c)
		s.Ready = s.Ready && told.Phase == string(supervise.PhaseReady)
		s.Components = append(s.Components, told)
	}
	if policies := a.policies.Load(); policies != nil {
		s.Policies = briefly(policies.Err())
	}
	if zones := a.zones.Load(); zones != nil {
		s.Zones = briefly(zones.Err())
	}
	if stale := a.stale.Load(); stale != nil {
		s.Stale = *stale
	}
	if ejected := a.ejected.Load(); ejected != nil {
		s.Ejected = *ejected
	}
	s.Rotating = a.rotating.Load() > 0 // after Certificates: who sees new ones must see this
	s.Time = time.Now().UTC()          // last: it is compared with when the answer came
	return s
}

// followNode asks as the kubelet, which may read its own Node and no other.
func (a *Agent) followNode(ctx context.Context) {
	a.conditions.Run(ctx, kubeapi.Lazy{Kubeconfig: filepath.Join(a.etc, "kubelet.conf"), Patience: askAPI}, a.machine.Node.Name)
}

// tell says of a component that is to be replaced that it is not ready, though
// it may do its work still: who waits for the node waits for what comes after.
func tell(c supervise.State) cluster.ComponentStatus {
	if c.Outdated && c.Phase == supervise.PhaseReady {
		c.Phase = supervise.PhaseWaiting
		c.Message = cmp.Or(c.Message, "is replaced when its turn comes")
	}
	return cluster.ComponentStatus{
		Name: c.Name, Phase: string(c.Phase), PID: c.PID, Since: c.Since.UTC(),
		Restarts: c.Restarts, LastExit: c.LastExit, Message: c.Message,
	}
}

// leaders are upstream's elections as the API server has them in its cache,
// which it also has for 30 s without a quorum. An API server that does not answer tells
// of none: its component says why.
func (s *server) leaders(ctx context.Context, elections map[string]cluster.LeaderElection) []cluster.LeaseStatus {
	programs := slices.Sorted(maps.Keys(elections))
	found := make([]*cluster.LeaseStatus, len(programs))
	var all sync.WaitGroup
	for i, program := range programs {
		all.Go(func() {
			if status, err := lease.Status(ctx, s.api, program, elections[program]); err == nil {
				found[i] = &status
			}
		})
	}
	all.Wait()
	var leases []cluster.LeaseStatus
	for _, l := range found {
		if l != nil {
			leases = append(leases, *l)
		}
	}
	return leases
}

// shedLead has another member lead etcd when this machine's link comes and goes.
func (a *Agent) shedLead(ctx context.Context) {
	// Members hear of each other within 0.2 s after a break, instead of after as long as it was.
	if err := host.Sysctl("net/ipv4/tcp_thin_linear_timeouts", "1"); err != nil {
		a.options.Log.Warn("etcd stands still for longer after a break of the link", "error", err)
	}
	w := etcd.LinkWatch{
		Port: component.PortEtcdPeer, Patience: time.Duration(a.member.timers.ElectionTimeout) / 2, Log: a.options.Log,
		Others: func() []netip.Addr { return a.others(a.spec.Load().EtcdNodes()) },
		Flaps: func(ctx context.Context, reached []netip.Addr) {
			a.yieldEtcd(ctx, slog.LevelWarn, reached, "the link of "+a.machine.Node.Name+" comes and goes")
		},
	}
	w.Run(ctx)
}

const (
	outvotedEvery = 5 * time.Second
	// asideFor is what the others get to start, after their longest pause, and to elect.
	asideFor = time.Minute
)

// standAside ends this node's member while it keeps a quorum from starting. Who starts compares its data with those that run, and
// takes itself for the damaged one: so it is this one's turn to, when the others have a leader.
func (a *Agent) standAside(ctx context.Context) {
	reports := func() []cluster.NodeReport { return a.agents.Reports(ctx, a.spec.Load().EtcdNodes()) }
	led := func(r cluster.NodeReport) bool {
		return r.Status != nil && r.Status.Etcd != nil && r.Status.Etcd.Leader != ""
	}
	for pause.For(ctx, outvotedEvery) {
		limited, cancel := context.WithTimeout(ctx, probeTime)
		leader := etcd.Newest(a.member.etcd.Statuses(limited)).Leader // who has one need not ask the others
		if cancel(); leader != "" || !advise.Outvoted(a.spec.Load(), reports(), a.machine.Node.Name) {
			continue
		}
		a.options.Log.Warn("most members of etcd have other data than those that run: this one ends, and starts after them")
		err := a.supervisor.Restart(ctx, "etcd", func(ctx context.Context) error {
			for end := time.Now().Add(asideFor); pause.For(ctx, time.Second); {
				if time.Now().After(end) || slices.ContainsFunc(reports(), led) {
					break
				}
			}
			return nil
		})
		if err != nil {
			a.options.Log.Warn("this member of etcd does not stand aside", "error", err)
		}
	}
}

// newOutages has the API server of s start anew when its etcd is back after long.
func (a *Agent) newOutages(s *server) *outage.Watch {
	const name = "kube-apiserver"
	return &outage.Watch{
		Etcd: s.etcd, Unsure: s.external != nil, Process: func() int { return a.processOf(name) }, Log: a.options.Log,
		Restart: func(ctx context.Context) error { return a.supervisor.Restart(ctx, name, nil) },
	}
}

// yieldEtcd gives the lead of etcd, if it is here, to a voter at one of these addresses; why is written down, and logged at that level.
func (a *Agent) yieldEtcd(ctx context.Context, level slog.Level, heirs []netip.Addr, why string) {
	limited, cancel := context.WithTimeout(ctx, 2*probeTime)
	defer cancel()
	heir, term, err := a.member.etcd.Yield(limited, heirs)
	if err == nil && heir != "" {
		a.options.Log.Log(ctx, level, "the lead of etcd was handed over", "to", heir, "reason", why)
		err = a.book.Explain(history.Sight{What: history.Etcd, Holder: heir, Term: term, From: a.machine.Node.Name}, "handed over, since "+why)
	}
	if err != nil {
		a.options.Log.Warn("cannot hand over the lead of etcd", "reason", why, "error", err)
	}
}

// bequeath has the node's member hand over before it is asked to end. It would do so by itself then, but in no lull.
func (a *Agent) bequeath(processes []supervise.Process) []supervise.Process {
	for i, p := range processes {
		if p.Name == "etcd" && a.member != nil {
			processes[i].Ending = func(ctx context.Context) {
				if heirs := a.followers(ctx); len(heirs) > 0 {
					a.yieldEtcd(ctx, slog.LevelInfo, heirs, "the member of "+a.machine.Node.Name+" stops")
				}
			}
		}
	}
	return processes
}

// followers are those whose agents say that their members follow this node's. Nobody is asked unless that leads.
func (a *Agent) followers(ctx context.Context) []netip.Addr {
	own := etcd.Newest(a.member.etcd.Statuses(ctx))
	if own.Leader == "" || own.Leader != own.ID {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(a.spec.Load().EtcdNodes()), func(n cluster.Node) bool { return n.Name == a.machine.Node.Name })
	var follow []cluster.Node
	for i, r := range a.agents.Reports(ctx, others) {
		if r.Status != nil && r.Status.Etcd != nil && r.Status.Etcd.Leader == own.ID {
			follow = append(follow, others[i])
		}
	}
	return a.others(follow)
}

// awaitLull is etcd.Config.Lull.
func (a *Agent) awaitLull(ctx context.Context) (end func()) {
	return lull.Await(ctx, a.spec.Load(), a.tellOfLull)
}

// tellOfLull tells the own balancer directly: an agent that stops its components serves nobody any more.
func (a *Agent) tellOfLull(ctx context.Context, n cluster.Node, o lull.Order) error {
	if n.Name == a.machine.Node.Name {
		return balancerControl.Lull(ctx, o)
	}
	return a.agents.Call(ctx, n.Address, o.Path(), nothing{}, &nothing{})
}

func (a *Agent) lullAPI(mux *http.ServeMux, balancer endpoint.Control) {
	for _, o := range []lull.Order{lull.Begin, lull.End} {
		mux.HandleFunc("POST "+o.Path(), a.obeyLull(balancer, o))
	}
}

func (a *Agent) obeyLull(balancer endpoint.Control, o lull.Order) http.HandlerFunc {
	return agent.Handle(func(r *http.Request, _ nothing) (nothing, error) {
		if !slices.ContainsFunc(a.spec.Load().EtcdNodes(), func(n cluster.Node) bool { return pki.PeerIs(r.TLS, n) }) {
			if err := a.mayMoveLeads(r); err != nil {
				return nothing{}, err
			}
		}
		return nothing{}, balancer.Lull(r.Context(), o)
	})
}

// diskStatus is of the file system with least room, by the first of dirs that is on it; empty if none is known.
func diskStatus(dirs ...string) (least cluster.DiskStatus) {
	seen := map[uint64]bool{}
	for _, dir := range dirs {
		var stat syscall.Stat_t
		free, size, err := host.Space(dir)
		if err != nil || syscall.Stat(dir, &stat) != nil || seen[stat.Dev] {
			continue
		}
		if seen[stat.Dev] = true; least.Dir == "" || free < least.FreeBytes {
			least = cluster.DiskStatus{Dir: dir, FreeBytes: free, SizeBytes: size}
		}
	}
	return least
}

// briefly is the beginning of an error, if there is one. Users of the API decide how long some are, and nobody reads a status that is too long.
func briefly(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf("%.4000s", err)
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
