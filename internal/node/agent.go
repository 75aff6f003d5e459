// Package node is the life of one machine of a cluster: its agent reads the
// node's state from disk, writes the configuration of its components, starts
// them in order and keeps them running. The agent needs no other machine, no
// etcd quorum and no API to do so.
package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"kuorum/internal/agent"
	"kuorum/internal/attachment"
	"kuorum/internal/ballast"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/condition"
	"kuorum/internal/history"
	"kuorum/internal/host"
	"kuorum/internal/keyring"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/membership"
	"kuorum/internal/pause"
	"kuorum/internal/podnet"
	"kuorum/internal/supervise"
	"kuorum/internal/zones"
)

// Options are what an agent cannot read from the node's disk.
type Options struct {
	Version string
	Kuorum  string // path of our own program, for the components that are ours
	Bundle  string // directory of the unpacked bundle
	// Machines of a lab share this computer, this one included; 0: it is the node's.
	Machines int
	Log      *slog.Logger
	// Pinger is of whoever has started the agent, and starts another when this one hangs.
	Pinger supervise.Pinger
	// Stop, when closed, makes the agent stop the node's components in
	// reverse order and return. Ending the context of Run instead leaves them
	// running for the next agent.
	Stop   <-chan struct{}
	struck bool // see errStruck
}

// Agent runs one node.
type Agent struct {
	options    Options
	etc        string            // the directory of the node's files
	containerd string            // its socket; none in tests, which would end the pods of their host
	machine    component.Machine // its Spec is that of the start, see spec
	components []component.Component
	supervisor *supervise.Supervisor
	agents     *agent.Client // asks the others
	server     *server       // nil on a node that is none
	member     *member       // nil on a node without an etcd member
	started    time.Time
	place      place
	noIPv6     atomic.Bool         // at the last look
	detour     string              // the rules that were loaded last
	book       *history.Book       // who leads, as seen from here
	certs      keyring.Lister      // for its status
	conditions condition.Watch     // of its Node
	vip        *loadbalancer.Watch // on balancers
	loaded     map[string]string   // digests of what components read when they are told to, by their names
	refused    bool                // some have not got their files, or did not take them

	adopting, renewing sync.Mutex
	withdrawing        sync.Mutex                   // no order runs the pods' hooks beside another
	podsAway           atomic.Int32                 // by how many orders
	rotating           atomic.Int32                 // by how many orders: the next agent has the programs follow
	rebuilding         sync.Mutex                   // held while its member is being replaced
	spec               atomic.Pointer[cluster.Spec] // as the cluster has it
	stale              atomic.Pointer[[]string]     // components that run as an earlier cluster.yaml had them
	ejected            atomic.Pointer[[]string]     // client URLs of members of etcd
	policies           atomic.Pointer[podnet.Keeper]
	tables             atomic.Pointer[podnet.Tables]
	zones              atomic.Pointer[zones.Keeper]
	specChanged        chan struct{}                 // one waits there after a change
	complete           chan struct{}                 // closed once the node's join is
	api                *agent.Server                 // outlives the agent
	changes            atomic.Int32                  // requests under way that change something
	startOver          chan component.InitialCluster // with which a new member of this server starts
	reread             chan struct{}                 // one waits there when the node's files are others
	removed            chan struct{}                 // closed when the cluster has removed the node
	patience           time.Duration                 // partingPatience, but for tests
	ordered            atomic.Bool                   // it is to leave whatever the cluster says
	removedOnce        sync.Once
	unlisted           sync.Once // it was logged that nobody has removed the node
}

// NewAgent prepares the machine for the node of disk: directories, kernel
// settings, configuration of every component. It starts nothing.
func NewAgent(options Options, disk membership.Disk, api *agent.Server) (*Agent, error) {
	if _, err := keyring.Finish(component.EtcDir); err != nil { // the disk may be full, and kubelet make room
		options.Log.Error("new certificates are not in their places yet", "error", err)
	}
	latest, err := newMachine(options, disk)
	if err != nil {
		return nil, err
	}
	machine := latest
	machine.Spec = startedBy(startedFile, disk, latest.Node)
	if err := prepare(machine); err != nil {
		return nil, fmt.Errorf("cannot prepare node %s: %w", machine.Node.Name, err)
	}
	a := &Agent{
		options: options, etc: component.EtcDir, containerd: component.ContainerdSocket, machine: machine, components: component.For(machine), started: time.Now(),
		complete: make(chan struct{}), removed: make(chan struct{}), specChanged: make(chan struct{}, 1),
		startOver: make(chan component.InitialCluster, 1), reread: make(chan struct{}, 1), api: api, patience: partingPatience,
		book: history.NewBook(historyFile, component.VIPHistory, machine.Node.Name), loaded: map[string]string{},
	}
	if a.vip, err = a.watchVIP(latest); err != nil {
		return nil, err
	}
	have, err := host.Addresses()
	if err != nil {
		return nil, err
	}
	a.place = findPlace(disk.Spec, machine.Node.Address, have)
	a.spec.Store(disk.Spec)
	if !disk.Joining {
		close(a.complete)
	}
	stale, err := a.writeChanged(latest)
	if err := errors.Join(err, writeOutdated(a.components, component.For(latest))); err != nil {
		return nil, fmt.Errorf("cannot configure node %s: %w", machine.Node.Name, err)
	}
	a.stale.Store(&stale)
	if err := startBy(startedFile, machine.Spec); err != nil {
		return nil, err
	}
	if a.agents, err = a.newClient(); err != nil { // what follows reads new certificates too
		return nil, err
	}
	if err := a.connect(); err != nil {
		return nil, fmt.Errorf("cannot configure node %s: %w", machine.Node.Name, err)
	}
	a.supervisor, err = supervise.New(component.RecordDir, options.Log, a.bequeath(a.mourn(a.holdBack(processes(machine, a.components)))))
	if err != nil {
		return nil, fmt.Errorf("cannot supervise node %s: %w", machine.Node.Name, err)
	}
	return a, a.loadWritten()
}

func newMachine(options Options, disk membership.Disk) (component.Machine, error) {
	node, ok := disk.Spec.Node(disk.Name)
	if !ok {
		return component.Machine{}, fmt.Errorf("cannot find node %q in its own cluster.yaml", disk.Name)
	}
	hierarchies, err := host.MountedHierarchies()
	if err != nil {
		return component.Machine{}, err
	}
	second, err := secondAddress(disk.Spec, node)
	if err != nil {
		return component.Machine{}, err
	}
	return component.Machine{
		Spec: disk.Spec, Node: node, IPv6: second, Link: linkOf(node), Initial: disk.Initial, Bundle: options.Bundle, Kuorum: options.Kuorum,
		CgroupV1: host.IsV1(hierarchies), LowerOOM: host.CanLowerOOMScore(),
		Trust: keyring.Trust(component.EtcDir), Resolver: resolver(resolvedFile), Nameservers: nameservers(disk.Spec),
		Share: component.Share{Machines: options.Machines, Processors: runtime.NumCPU()},
	}, nil
}

// startedFile holds the cluster.yaml by which the components of this machine
// were started, until it is switched off. The node's own is the newest: an agent
// that starts again must not replace what that outdates out of turn.
const startedFile = component.RunDir + "/cluster.yaml"

func startBy(file string, spec *cluster.Spec) error {
	text, err := spec.YAML()
	if err != nil {
		return err
	}
	return host.EnsureFile(file, text, 0o600)
}

// startedBy is what startBy noted; what is on the disk where nothing of this
// very node runs.
func startedBy(file string, disk membership.Disk, node cluster.Node) *cluster.Spec {
	text, err := os.ReadFile(file)
	if err != nil || disk.Joining {
		return disk.Spec
	}
	spec, err := cluster.Parse(file, text)
	if err != nil {
		return disk.Spec // another version of kuorum wrote it
	}
	if own, ok := spec.Node(node.Name); !ok || own.Role != node.Role || own.Address != node.Address {
		return disk.Spec
	}
	return spec
}

// connect prepares to ask what runs on this node: its etcd member, its API
// server.
func (a *Agent) connect() error {
	var err error
	if a.machine.Spec.HasMember(a.machine.Node) {
		if a.member, err = a.newMember(); err != nil {
			return err
		}
		a.member.data = a.newGuard()
	}
	if a.machine.Node.Role == cluster.RoleServer {
		latest := a.machine
		latest.Spec = a.spec.Load()
		a.server, err = a.newServer(latest)
	}
	return err
}

// disconnect is for when nobody asks any more.
func (a *Agent) disconnect() {
	if a.server != nil && a.server.apart {
		_ = a.server.etcd.Close()
	}
	if a.member != nil {
		_ = a.member.etcd.Close()
	}
}

func writeFiles(c component.Component) error {
	for _, dir := range c.Dirs {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	for _, f := range c.Files {
		if err := host.EnsureFile(f.Path, f.Data, f.Mode); err != nil {
			return err
		}
	}
	return nil
}

func processes(m component.Machine, components []component.Component) []supervise.Process {
	var list []supervise.Process
	for _, c := range components {
		list = append(list, supervise.Process{
			Name: c.Name, Path: c.Path, Args: c.Args, Env: c.Environ(m), After: c.After, With: c.With,
			Ready: c.Ready, Live: c.Live, HangsAfter: c.HangsAfter, Forks: c.Forks, Digest: c.Digest(), StopTimeout: c.StopTimeout,
			Reload: supervise.Reloading{Signal: c.Reload.Signal, Digest: c.Loaded()},
			Log:    filepath.Join(component.LogDir, c.Name+".log"), TimerSlack: c.TimerSlack, Nice: c.Nice, Hostname: c.Hostname, Group: c.Group,
		})
	}
	return list
}

// Run keeps the node running until ctx ends, which leaves its components
// alone, or until Options.Stop is closed, which stops them, as does an order that
// ends the node as it is. It blocks.
func (a *Agent) Run(ctx context.Context) error {
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	group, inner := errgroup.WithContext(running)
	group.Go(func() error { return a.serveAPI(inner) })
	logs := []string{filepath.Join(component.LogDir, component.AgentLog)}
	if a.place.astray { // nobody supervises its components, which write on
		for _, c := range a.components {
			logs = append(logs, filepath.Join(component.LogDir, c.Name+".log"))
		}
	}
	background(group, inner, a.watchPlace, a.keepVIPv6, func(ctx context.Context) { supervise.RotateLogs(ctx, a.options.Log, logs...) })
	if a.place.astray {
		a.options.Log.Warn("the node's address is not on this machine: it waits to be told where it is",
			"address", a.machine.Node.Address, "has", a.place.addresses, "command", "kuorum node address")
		if a.machine.Node.Role.RunsPods() {
			a.newTables().Bypass(inner) // the balancer listens at that address
		}
	} else {
		a.work(group, inner)
	}
	stopped := false
	var end error // why the node stops, and what comes then
	group.Go(func() error {
		select {
		case <-inner.Done():
		case <-a.options.Stop:
			stopped = true
			a.shutDown(inner)
		case <-a.removed:
		case initial := <-a.startOver:
			end = startOverError(initial)
		case <-a.reread:
			end = errReread
		}
		cancel()
		return nil
	})
	err := group.Wait()
	end = a.lastOrder(end)
	defer a.disconnect()
	if !stopped && end == nil {
		return err
	}
	if errors.Is(end, errReread) {
		return errors.Join(err, end)
	}
	a.api.Decline()
	a.options.Log.Info("stopping the node's components")
	stopping, done := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer done()
	a.tables.Load().Bypass(stopping) // pods that are left outlive the balancer, and may have leases to give up
	if end != nil && !a.etcdFollows(stopping) {
		a.supervisor.SetStopTimeout("kube-apiserver", hopelessStop)
	}
	if errors.Is(end, errRemoved) && !a.depart(stopping) {
		if !stopped {
			return errors.Join(err, errStruck)
		}
		end = nil // the next agent hears it again
	}
	if err := errors.Join(err, a.stopComponents(stopping)); err != nil {
		return err
	}
	return end
}

// work is what a node does that is where it should be.
func (a *Agent) work(group *errgroup.Group, ctx context.Context) { //nolint:revive // the group comes first, as in errgroup
	if a.server != nil || a.member != nil {
		if err := a.keepDetour(ctx, a.spec.Load()); err != nil { // before anybody looks for etcd's members
			a.options.Log.Warn("will try again", "error", err)
		}
	}
	group.Go(func() error { return a.supervisor.Run(ctx) })
	if a.machine.Node.Role.RunsPods() {
		group.Go(func() error { return a.importImages(ctx) })
		background(group, ctx, func(ctx context.Context) { a.retry(ctx, "keep DNS zones", a.keepZones) }, a.keepTables, a.followNode)
		background(group, ctx, ballast.File{Path: component.BallastFile, Log: a.options.Log}.Run)
	}
	if a.machine.Node.Role.RunsPods() && a.machine.Spec.ConnectsPods() {
		group.Go(func() error { return a.keepCNI(ctx, component.SubnetFile, cniFile) })
		background(group, ctx, func(ctx context.Context) { a.retry(ctx, "keep NetworkPolicies", a.keepPolicies) })
		background(group, ctx, attachment.New(filepath.Join(a.options.Bundle, "bin"), component.AddressesDir, component.UnfinishedDir, a.options.Log).Run)
	}
	background(group, ctx, a.followSpec, a.finishJoin, a.renewCertificates, a.followMoves, a.takeTurns, a.keepHistory)
	if a.member != nil {
		background(group, ctx, a.member.metrics.Run, a.keepMarks, a.shedLead, a.standAside, a.answerSoon)
	}
	if a.vip != nil {
		background(group, ctx, a.vip.Run)
	}
	if a.server != nil {
		group.Go(func() error { return a.applyObjects(ctx) })
		background(group, ctx, a.sweep, a.seed, a.fence, a.learnClients, a.keepService, a.giveAddresses, a.server.outages.Run)
	}
	if a.server != nil && a.member != nil {
		background(group, ctx, a.watchSpec)
	}
	if a.server != nil && a.member == nil {
		group.Go(func() error { return a.ejectMembers(ctx) })
	}
}

// background runs what has no end of its own and nothing to say at the end.
func background(group *errgroup.Group, ctx context.Context, tasks ...func(context.Context)) { //nolint:revive // the group comes first, as in errgroup
	for _, task := range tasks {
		group.Go(func() error {
			task(ctx)
			return nil
		})
	}
}

// retry calls do until it succeeds or ctx ends, which is no error. Attempts
// are spaced 250 ms at first, 5 s at last; what keeps failing is logged once
// and again when the reason changes.
func (a *Agent) retry(ctx context.Context, what string, do func(context.Context) error) {
	last := ""
	for wait := 250 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		err := do(ctx)
		if err == nil {
			a.options.Log.Info("done", "step", what)
			return
		}
		if text := err.Error(); text != last && ctx.Err() == nil {
			last = text
			a.options.Log.Warn("will try again", "step", what, "error", text)
		}
		if !pause.For(ctx, wait) {
			return
		}
	}
}
