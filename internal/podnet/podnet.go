// Package podnet keeps the NetworkPolicies of a machine in its kernel: it hears of pods, namespaces
// and policies from the API, and loads what netpolicy makes of them by netlink. What is loaded
// goes on without this process, and without the API.
//
// A pod gets no link before its policies are loaded: the CNI plugin that tells its addresses
// waits for that at the Gate; without the API, for those that are known (see askFor).
// Nor does it get one at an address that nobody finds, since the Node was made anew.
package podnet

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
)

const (
	gather          = 10 * time.Millisecond // changes that come within this time after a load are compiled together
	lookEvery       = 5 * time.Second       // whether the kernel still has the rules
	again           = 250 * time.Millisecond
	failing         = 10 * time.Second // at most, after an error
	reconsiderEvery = time.Minute      // a policy that the kernel has not taken
)

// API tells of a collection as kubeapi.Client.Follow does, and takes Events.
type API interface {
	Follow(ctx context.Context, path string, heed func(kubeapi.Event))
	// List is kubeapi.Client.List.
	List(ctx context.Context, path string, item func(json.RawMessage) error) error
	// Create is kubeapi.Client.Create.
	Create(ctx context.Context, path, body string, into any) error
}

// Config is what a Keeper must know.
type Config struct {
	Node  string     // the name of this one
	DNS   netip.Addr // this machine's DNS server: policies that name the cluster's mean it too
	IPv6  bool       // pods have addresses of both families
	VXLAN uint16     // the nodes' port for that, if the overlay is of that kind
	// Balancer is this machine's, with the servers that the cluster has now. It must not block.
	Balancer func() netpolicy.Balancer
	Gate     Gate
	API      API
	Log      *slog.Logger
}

// Keeper keeps the policies of one machine.
type Keeper struct {
	Config
	kernel kernel
	forget func(...netip.Addr) error // the connections of these addresses
	wake   chan struct{}             // one waits there when something has changed
	hurry  chan struct{}             // and there when a pod has come to the gate

	// These are for keep alone.
	checkpoint checkpoint
	records    records
	taken      []netpolicy.Policy     // by the kernel, at the last load that succeeded
	told       map[kubeapi.Key]string // the last Event about each policy, since all were taken

	mu         sync.Mutex
	ranges     kubeapi.Store[[]netip.Prefix] // of this node
	policies   kubeapi.Store[netpolicy.Policy]
	pods       kubeapi.Store[pod]               // followed while there are policies only, as are namespaces
	namespaces kubeapi.Store[map[string]string] // their labels
	balancer   netpolicy.Balancer               // as it was at the last look
	loaded     map[Sandbox]netpolicy.Pod        // the pods of this machine that the rules in the kernel know
	arriving   map[Sandbox]policySet            // at the gate, until the kernel has these and has forgotten former connections of their addresses
	answers    map[Sandbox]policySet            // of the API, for pods that have not passed the gate
	refused    map[kubeapi.Key]refusal          // policies that the kernel does not take
	telling    sync.WaitGroup                   // Events about them
	failed     error                            // why the kernel has other rules than it should
	deaf       deafness
	news       chan struct{} // closed and replaced when it has been aligned, or that has failed
}

// kernel is what has the rules.
type kernel interface {
	// put has it keep the policies of w from now on, in one step.
	put(w netpolicy.World) error
	// try tells why put would fail, and changes nothing.
	try(w netpolicy.World) error
	// lost tells whether somebody has removed any of what was put; the next put brings all of it back.
	lost() bool
	// empty tells whether there are surely no rules, whoever had put them.
	empty() bool
}

// New makes a Keeper that Run starts.
func New(c Config) *Keeper {
	rules := families{rulesOf(netpolicy.IPv4Only)}
	if c.IPv6 {
		rules = families{rulesOf(netpolicy.IPv4), rulesOf(netpolicy.IPv6)}
	}
	return &Keeper{
		Config: c, balancer: c.Balancer(), kernel: rules, forget: host.ForgetConnections, arriving: map[Sandbox]policySet{}, refused: map[kubeapi.Key]refusal{},
		wake: make(chan struct{}, 1), hurry: make(chan struct{}, 1), news: make(chan struct{}), answers: map[Sandbox]policySet{}, told: map[kubeapi.Key]string{},
		records: records{}, checkpoint: checkpoint{path: string(c.Gate) + ".json", log: c.Log},
	}
}

// Run keeps the policies until ctx ends, and leaves them in the kernel then. It may be called once.
// It fails only if it cannot listen at the Gate; what else fails is logged once, and tried again.
func (k *Keeper) Run(ctx context.Context) error {
	ln, err := k.Gate.listen(ctx)
	if err != nil {
		return fmt.Errorf("cannot listen for new pods: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var keeping sync.WaitGroup
	defer keeping.Wait()
	defer cancel()
	keeping.Go(func() { k.keep(ctx) })
	for {
		if err := k.serve(ctx, ln); err != nil || ctx.Err() != nil {
			return err
		}
		k.Log.Warn("somebody has removed the socket at which new pods wait, it is made again")
		if ln, err = k.Gate.listen(ctx); err != nil {
			return fmt.Errorf("cannot listen for new pods again: %w", err)
		}
	}
}

// Err is why the kernel has other policies than the API has told of, or why new pods have been waiting for
// the API to tell, if so.
func (k *Keeper) Err() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return cmp.Or(k.failed, k.deaf.held, k.shutErr())
}

// poke has keep align the kernel soon.
func (k *Keeper) poke() { signal(k.wake) }

// signal leaves one in a channel that has room for one.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default: // there is one
	}
}

// rest waits until then, unless a pod waits. What comes meanwhile is part of the next load.
func (k *Keeper) rest(ctx context.Context, until time.Time) {
	select {
	case <-ctx.Done():
	case <-k.hurry:
	case <-time.After(time.Until(until)):
	}
	for _, c := range []chan struct{}{k.wake, k.hurry} {
		select {
		case <-c:
		default:
		}
	}
}

// keep aligns the kernel whenever something has changed.
func (k *Keeper) keep(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	defer k.telling.Wait()
	if k.checkpoint.inherit(); k.checkpoint.inherited != nil {
		k.taken = k.checkpoint.inherited.Policies
	}
	defer k.checkpoint.save()
	following.Go(func() { follow(ctx, k, nodePath(k.Node), &k.ranges, readRanges) })
	following.Go(func() { follow(ctx, k, policiesPath, &k.policies, readPolicy) })
	peers := peers{Keeper: k}
	defer peers.forget()
	look, reconsider := time.NewTicker(lookEvery), time.NewTicker(reconsiderEvery)
	defer look.Stop()
	defer reconsider.Stop()
	retry := time.AfterFunc(0, k.poke)
	defer retry.Stop()
	for failures, rested := 0, time.Now().Add(gather); ; {
		select {
		case <-ctx.Done():
			return
		case <-reconsider.C:
			k.reconsider(ctx)
			continue
		case <-look.C:
			k.look()
			continue
		case <-k.wake:
		}
		k.rest(ctx, rested)
		began := time.Now()
		peers.align(ctx)
		failures++
		if k.align(ctx) {
			failures = 0
		} else {
			retry.Reset(min(again<<min(failures, 10), failing))
		}
		rested = time.Now().Add(max(gather, time.Since(began))) // so that the API cannot have it take more than half of a processor
	}
}

// look finds the changes that nobody tells of.
func (k *Keeper) look() {
	k.hear()
	k.checkpoint.save()
	if k.kernel.lost() || k.checkpoint.inherited != nil && k.kernel.empty() {
		k.Log.Warn("somebody has removed rules of the NetworkPolicies, they are loaded again")
		k.checkpoint.restore(k.kernel)
		k.poke()
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if now := k.Balancer(); !now.Equal(k.balancer) {
		k.balancer = now
		k.poke()
	}
}

// align has the kernel keep the policies that are known. Until all is known that they speak of,
// it keeps those that it has, which may be of an earlier Keeper.
func (k *Keeper) align(ctx context.Context) (ok bool) {
	boxes, err := k.Gate.read(k.records)
	k.mu.Lock()
	maps.DeleteFunc(k.answers, func(box Sandbox, _ policySet) bool { return !slices.Contains(boxes, box) })
	policies := maps.Clone(k.policies.Known)
	world, here, known := k.world(boxes)
	k.mu.Unlock()
	if !known {
		return true
	}
	if err == nil {
		err = k.load(ctx, world)
	}
	if err == nil {
		k.taken = world.Policies
		k.checkpoint.note(world)
		err = k.forgetFormer(here, policies)
	}
	if ctx.Err() != nil {
		return true
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case err == nil:
		k.loaded = here
	case k.failed == nil:
		k.Log.Error("cannot load the rules of the NetworkPolicies, will try again", "reason", err)
	}
	if k.failed = err; err == nil && len(k.refused) == 0 {
		clear(k.told)
	}
	close(k.news)
	k.news = make(chan struct{})
	return err == nil
}
