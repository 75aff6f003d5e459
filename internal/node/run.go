package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/membership"
	"kuorum/internal/podnet"
	"kuorum/internal/supervise"
)

// lookEvery is how often a machine that is no node looks whether it has become
// one.
const lookEvery = 200 * time.Millisecond

// hopelessStop is what the API server of a node that goes gets to end when it
// cannot finish a request, without its etcd.
const hopelessStop = time.Second

// errRemoved ends the run of a node that the cluster has removed.
var errRemoved = errors.New("the cluster has removed this node")

// errReread ends the run of an agent whose node's files are others now. Its
// components run on; the next agent adopts those that the change does not
// touch, and replaces the others in their order.
var errReread = errors.New("the files of this node have changed")

// errStruck ends the run of a removed node whose etcd member is on the list yet. The next agent runs that and what
// its pods need, and nothing else: others have taken the node's place.
var errStruck = fmt.Errorf("this node was removed, and its etcd still votes: %w", errReread)

// startOverError ends the run of a node that gets a new member.
type startOverError component.InitialCluster

func (startOverError) Error() string { return "this node gets a new etcd member" }

// lastOrder is why the node stops, once its agent takes no more requests: an order that was taken until then counts
// for more than what has ended the agent, since whoever gave it was told that it is carried out.
func (a *Agent) lastOrder(end error) error {
	select {
	case initial := <-a.startOver:
		end = startOverError(initial)
	default:
	}
	select {
	case <-a.removed:
		return errRemoved
	default:
		return end
	}
}

// Run runs the node that this machine is. A machine that is none waits until
// `kuorum join` or a lab makes it one; one that the cluster removes stops its
// components, puts its state away and waits again; one whose files have changed
// reads them anew. Run blocks until ctx ends,
// which leaves the components running, or until Options.Stop is closed, which
// stops them.
func Run(ctx context.Context, options Options) error {
	api := newAPI(component.EtcDir, options.Log)
	defer func() { _ = api.Close() }()
	var present atomic.Pointer[Agent]
	var handles supervise.Handles
	pinging, done := context.WithCancel(context.WithoutCancel(ctx)) // components may be stopping after that
	defer done()
	go options.Pinger.Run(pinging, options.Log, func() { present.Load().awaitSupervisor() })
	for ctx.Err() == nil {
		disk, err := awaitNode(ctx, options)
		if err != nil {
			return err
		}
		if disk.Spec == nil {
			return nil
		}
		a, err := NewAgent(options, disk, api)
		if err != nil {
			return err
		}
		a.supervisor.Share(&handles)
		present.Store(a)
		err = a.Run(ctx)
		options.struck = errors.Is(err, errStruck) // not of the node that this machine may be next
		if errors.Is(err, errReread) {
			options.Log.Info("reading the node's files again")
			continue
		}
		if err := api.Close(); err != nil {
			return err
		}
		if initial, ok := errors.AsType[startOverError](err); ok {
			options.Log.Warn("this node gets a new etcd member: the data of the old one is put away", "in", component.VarDir+"/left")
			if err := membership.StartOver(component.EtcDir, component.VarDir, component.InitialCluster(initial)); err != nil {
				return err
			}
			continue
		}
		if !errors.Is(err, errRemoved) {
			return err
		}
		if err := a.putAway(ctx); err != nil {
			return err
		}
	}
	return nil
}

// useTurn ends the agent once prepare has succeeded. Else the others may have their turns, and it returns why this one waits.
func (a *Agent) useTurn(ctx context.Context, register *membership.Register, prepare func() error) (waits string) {
	if err := prepare(); err != nil {
		a.giveBack(ctx, register)
		return err.Error()
	}
	a.options.Log.Info("it is this node's turn to replace what is outdated")
	a.yieldOutdated(ctx, *a.stale.Load()...)
	a.makeWay(ctx, 0)
	return ""
}

// awaitSupervisor blocks while that is locked, and so starts no component again. a may be nil.
func (a *Agent) awaitSupervisor() {
	if a != nil {
		a.supervisor.States()
	}
}

// writeOutdated writes the files of what runs on as it was started until the node's turn. All others have the
// newest, see writeChanged: a program that reads its file again must not find an older one there, however briefly.
func writeOutdated(started, wanted []component.Component) (err error) {
	old := outdated(wanted, started)
	for _, c := range started {
		if slices.Contains(old, c.Name) && c.Reload.Signal == 0 { // see rewrite
			err = errors.Join(err, writeFiles(c))
		}
	}
	return err
}

// depart ends what a removed node has to do with others, and its pods. It is false while those may need the
// vote of its etcd member: the node stays then, until it is ordered to go in spite.
func (a *Agent) depart(ctx context.Context) bool {
	a.dropVIP(ctx)
	if a.member != nil && !a.partInPeace(ctx) && !a.ordered.Load() {
		a.options.Log.Warn("this node has been removed, and stays until its etcd member is off the list")
		return false
	}
	if !a.machine.Node.Role.RunsPods() {
		return true
	}
	if err := a.endPods(ctx); err != nil {
		a.options.Log.Warn("pods of this node may run on until the machine starts again", "error", err)
	}
	if a.member == nil && !a.ordered.Load() {
		a.sayLeft(ctx)
	}
	return true
}

// putAway makes this machine none of the cluster's any more. Nothing of the node may run.
func (a *Agent) putAway(ctx context.Context) error {
	a.options.Log.Warn("the cluster has removed this node: its state is put away", "in", component.VarDir+"/left")
	_ = os.Remove(component.BallastFile) // not every node has one; its room is for the copies, on a disk that is full
	if err := a.forgetNetwork(ctx); err != nil {
		a.options.Log.Warn("something of the cluster's network stays on this machine until it starts again", "error", err)
	}
	return membership.Leave(component.EtcDir, component.VarDir) // last: the next agent can finish this, and knows of no cluster
}

const (
	// podsGroup is the control group of all pods, as kubelet has it.
	podsGroup = "/kubepods"
	// podsGrace is what the pods of a node that goes get to end: others may have replaced them already.
	podsGrace = 10 * time.Second
	// podsEnd is what the kernel gets to end those that are left, and then containerd to clear up after them.
	podsEnd = 5 * time.Second
)

// endPods ends what shutDownPods has left of them, or all where the node has not withdrawn, at once. They have their network until then; containerd clears up after them.
func (a *Agent) endPods(ctx context.Context) error {
	if err := a.supervisor.Stop(ctx, servesPods()...); err != nil { // kubelet would start them again
		return err
	}
	hierarchies, err := host.MountedHierarchies()
	if err != nil {
		return err
	}
	pods := host.NewCgroup(hierarchies, podsGroup)
	for _, pid := range pods.PIDs() {
		_ = syscall.Kill(pid, syscall.SIGTERM) // it may have ended meanwhile
	}
	await(ctx, podsGrace, func() bool { return len(pods.PIDs()) == 0 })
	limited, cancel := context.WithTimeout(ctx, podsEnd)
	defer cancel()
	err = pods.Remove(limited)
	await(limited, podsEnd, func() bool {
		tasks, _ := filepath.Glob(component.ContainerdTasks + "/*")
		return len(tasks) == 0
	})
	return err
}

// servesPods are the components that pods need until they have ended.
func servesPods() []string { return []string{"containerd", "coredns", "flannel"} }

// await returns when it is so, or after that time, or when ctx ends.
func await(ctx context.Context, most time.Duration, so func() bool) {
	tick := time.NewTicker(lookEvery / 4)
	defer tick.Stop()
	for end := time.After(most); !so(); {
		select {
		case <-ctx.Done():
			return
		case <-end:
			return
		case <-tick.C:
		}
	}
}

// forgetNetwork removes what this node had from its cluster outside of kuorum's own directories: the next one has
// other addresses.
func (a *Agent) forgetNetwork(ctx context.Context) error {
	if !a.machine.Node.Role.RunsPods() {
		return nil
	}
	errs := []error{podnet.Forget(ctx)}
	for _, f := range component.Mirrors(a.machine.Spec) {
		errs = append(errs, host.RemoveFile(f.Path))
	}
	if !a.machine.Spec.ConnectsPods() {
		return errors.Join(errs...)
	}
	errs = append(errs, host.RemoveFile(component.SubnetFile), host.RemoveFile(cniFile), host.RemoveLinks("flannel"))
	for _, text := range []string{a.machine.Spec.Spec.Network.Pods, a.machine.Spec.Spec.Network.IPv6.Pods} {
		if pods, err := netip.ParsePrefix(text); err == nil { // Validate has seen to it; there may be none of IPv6
			errs = append(errs, host.RemoveRoutes(pods))
		}
	}
	return errors.Join(errs...)
}

// awaitNode returns the node's files once there are some, or nothing when ctx
// ends or Options.Stop is closed first.
func awaitNode(ctx context.Context, options Options) (membership.Disk, error) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	if err := membership.Resume(component.EtcDir, component.VarDir); err != nil {
		return membership.Disk{}, err
	}
	for told := false; ; told = true {
		disk, err := membership.Read(component.EtcDir)
		if err == nil {
			return disk, nil
		}
		if !errors.Is(err, membership.ErrNoNode) {
			return membership.Disk{}, fmt.Errorf("cannot start the node: %w", err)
		}
		if !told {
			options.Log.Info("this machine is no node yet: it waits for kuorum join")
		}
		select {
		case <-ctx.Done():
			return membership.Disk{}, nil
		case <-options.Stop:
			return membership.Disk{}, nil
		case <-tick.C:
		}
	}
}

const (
	// lookForAddress is how often a node looks whether its address is on its
	// machine; one that is lost must be missed gone times in a row, since
	// network managers take addresses off and put them back.
	lookForAddress = time.Second
	gone           = 5
)

// place is where a node's machine is. A node whose own address is not on it is
// astray: nothing of it can work, but it must be told where it is now.
type place struct {
	astray    bool
	addresses []string // at which the agent's API listens, beside the loopback
}

// findPlace decides where the agent listens: at the node's own address or, as
// long as the machine has not got that, at those of its addresses that are in
// the nodes' network, or at all of them.
func findPlace(spec *cluster.Spec, own string, have []netip.Addr) place {
	var all, inside []string
	network, err := netip.ParsePrefix(spec.Spec.Network.Nodes)
	for _, a := range have {
		if a.String() == own {
			return place{addresses: []string{own}}
		}
		all = append(all, a.String())
		if err == nil && network.Contains(a) {
			inside = append(inside, a.String())
		}
	}
	if len(inside) > 0 {
		all = inside
	}
	return place{astray: true, addresses: all}
}

func (p place) same(other place) bool {
	return p.astray == other.astray && slices.Equal(p.addresses, other.addresses)
}

// secondAddress is this machine's own in the nodes' network of IPv6. It is empty where the node needs none, and while
// the machine has none.
func secondAddress(spec *cluster.Spec, n cluster.Node) (string, error) {
	if !spec.NeedsIPv6(n) {
		return "", nil
	}
	network, err := netip.ParsePrefix(spec.Spec.Network.IPv6.Nodes)
	if err != nil {
		return "", fmt.Errorf("cannot read the nodes' network of IPv6: %w", err)
	}
	own, err := host.AddressIn(network, spec.Spec.Network.IPv6Beside(n.Address, spec.VIPv6()))
	if err != nil || !own.IsValid() {
		return "", err
	}
	return own.String(), nil
}

// watchPlace makes the agent anew when its node's address comes or goes, one of IPv6 comes, or a balancer's is on another link. It
// changes nothing else by itself: that another address is the node's now is for
// a person to say.
func (a *Agent) watchPlace(ctx context.Context) {
	tick := time.NewTicker(lookForAddress)
	defer tick.Stop()
	for missed := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		have, err := host.Addresses()
		if err != nil {
			continue
		}
		now := findPlace(a.machine.Spec, a.machine.Node.Address, have)
		second, err := secondAddress(a.machine.Spec, a.machine.Node)
		a.noIPv6.Store(err == nil && second == "" && a.machine.Spec.NeedsIPv6(a.machine.Node))
		link := linkOf(a.machine.Node)
		switch {
		case err == nil && second != "" && second != a.machine.IPv6:
		case link != noLink && link != a.machine.Link:
		case now.same(a.place):
			missed = 0
			continue
		case now.astray && !a.place.astray && missed < gone:
			missed++
			continue
		}
		a.options.Log.Warn("the addresses of this machine have changed", "astray", now.astray, "addresses", now.addresses, "ipv6", second, "link", link)
		a.readAgain()
		return
	}
}

// resolvedFile has the real name servers where systemd-resolved runs. /etc/resolv.conf names
// the machine itself then, where pods find nobody (kubeadm does the same).
const resolvedFile = "/run/systemd/resolve/resolv.conf"

// resolver is the file if it is there, else nothing.
func resolver(file string) string {
	if _, err := os.Stat(file); err != nil {
		return ""
	}
	return file
}

// stopOnly ends one component, while the supervisor does not run.
func (a *Agent) stopOnly(ctx context.Context, name string) error {
	var keep []string
	for _, c := range a.components {
		if c.Name != name {
			keep = append(keep, c.Name)
		}
	}
	return a.supervisor.Stop(ctx, keep...)
}
