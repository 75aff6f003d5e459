package addresspool

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/nftable"
)

const (
	nodesPath = "/api/v1/nodes?labelSelector=!node.kubernetes.io/exclude-from-external-load-balancers"

	// checkEvery is how often the holder asks each node whether it has pods of a Service, unless that makes more than a
	// question every checkApart. The others ask too, standby times less often: so they send open connections the same way
	// from the moment they take over.
	checkEvery = 500 * time.Millisecond
	checkApart = 5 * time.Millisecond
	standby    = 10
)

// Follower is what a node uses of a kubeapi.Client to hear of Services and nodes.
type Follower interface {
	Follow(ctx context.Context, path string, heed func(kubeapi.Event))
}

// local is a Service with externalTrafficPolicy Local that has an address of the pool.
type local struct {
	address    netip.Addr
	ports      []string // as nft has them: "tcp . 80"
	healthPort uint16   // at which kube-proxy answers 200 on nodes that have a ready pod of it
	affinity   bool     // all connections of a client are for one pod
}

// neighbour is a node to which packets can be passed on.
type neighbour struct {
	address netip.Addr
	unready bool // by its own word, as one that shuts down gives it (ADR 0061)
}

// target is a node as one Service sees it.
type target struct {
	service kubeapi.Key
	health  netip.AddrPort
}

// check is what is known of a target.
type check struct {
	begun                  time.Time
	running, ended, passed bool
}

// director sends the packets of local Services to the nodes that have their pods, which it finds as a cloud's load balancer does.
// It goes on with the Services and nodes that it knows while there is no API.
type director struct {
	place Place
	log   *slog.Logger
	// The kernel and the network.
	load    func(ctx context.Context, rules string) error
	count   func() int // of the rules that are loaded; 0 if that is not known
	answers func(ctx context.Context, url string) bool

	holds   atomic.Bool
	refused atomic.Bool // the kernel has not taken the latest routes
	wake    chan struct{}

	mu       sync.Mutex
	services kubeapi.Store[local]
	nodes    kubeapi.Store[neighbour]
	ready    bool // it has heard the API, and then each target
	checks   map[target]*check
	last     map[kubeapi.Key][]netip.Addr // the nodes of each Service's route
}

// newDirector is for one of a Place's families.
func newDirector(p Place, log *slog.Logger) *director {
	family := nftable.IP
	if p.Nodes.Addr().Is6() {
		family = nftable.IP6
	}
	count := func() int {
		uses, _ := nftable.Table{Family: family, Name: routesTable}.Uses(0) // they are loaded once more for that
		return uses
	}
	// For any number of targets: new connections would fill conntrack. So would attempts at a port that drops packets,
	// which net/http does not end with their requests.
	kept := &http.Transport{IdleConnTimeout: 5 * time.Minute, DialContext: (&net.Dialer{Timeout: look}).DialContext}
	ask := func(ctx context.Context, url string) bool { return answers(ctx, kept, url) }
	return &director{place: p, log: log, load: load, count: count, answers: ask, wake: make(chan struct{}, 1)}
}

// hold says whether this node has the addresses. It does not block.
func (d *director) hold(holds bool) {
	d.holds.Store(holds)
	poke(d.wake)
}

// run keeps the rules until ctx ends, and leaves them. Those of an earlier process stay until it knows better.
func (d *director) run(ctx context.Context, api Follower) {
	var beside sync.WaitGroup
	defer beside.Wait()
	beside.Go(func() { api.Follow(ctx, servicesPath, heed(d, &d.services, d.place.readLocal)) })
	beside.Go(func() { api.Follow(ctx, nodesPath, heed(d, &d.nodes, d.place.readNode)) })
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	var kernel loading
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.wake:
		case <-tick.C:
		}
		if routes, ready := d.turn(ctx, &beside); ready {
			d.align(ctx, &kernel, routes)
		}
	}
}

// heed keeps a store of d as events tell.
func heed[T any](d *director, into *kubeapi.Store[T], read func([]byte) (*T, error)) func(kubeapi.Event) {
	return func(e kubeapi.Event) {
		d.mu.Lock()
		defer d.mu.Unlock()
		before := into.Failed
		if into.Heed(e, read) {
			poke(d.wake)
		}
		if before == nil && into.Failed != nil {
			d.log.Info("no news of Services with externalTrafficPolicy Local for now, will try again", "reason", into.Failed)
		}
	}
}

// turn begins the checks that are due, in the group, and returns the routes that those before have found.
//
// A node that is not ready gets no packets while another passes: its kube-proxy is about to drop them, and a check would tell that too late.
// When no node passes, a Service's packets go where they went: pods that terminate still serve, and so do those of a node
// whose kube-proxy restarts. One that never had a node has no route, and is left to this node's kube-proxy.
func (d *director) turn(ctx context.Context, group *sync.WaitGroup) (routes []route, ready bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	checks, last := map[target]*check{}, map[kubeapi.Key][]netip.Addr{}
	heard := d.services.Synced && d.nodes.Synced
	for key, s := range d.services.Known {
		var passed, leaving, before []netip.Addr
		for _, n := range d.nodes.Known {
			t := target{key, netip.AddrPortFrom(n.address, s.healthPort)}
			checks[t] = d.recheck(ctx, group, t)
			heard = heard && checks[t].ended
			switch {
			case checks[t].passed && n.unready:
				leaving = append(leaving, n.address)
			case checks[t].passed:
				passed = append(passed, n.address)
			case slices.Contains(d.last[key], n.address):
				before = append(before, n.address)
			}
		}
		if nodes := best(passed, leaving, before); len(nodes) > 0 {
			last[key], routes = nodes, append(routes, route{*s, nodes})
		}
	}
	d.checks, d.last, d.ready = checks, last, d.ready || heard
	slices.SortFunc(routes, func(a, b route) int { return a.address.Compare(b.address) })
	return routes, d.ready
}

// best is the first of the choices that has a node, sorted.
func best(choices ...[]netip.Addr) []netip.Addr {
	for _, nodes := range choices {
		if len(nodes) > 0 {
			return slices.SortedFunc(slices.Values(nodes), netip.Addr.Compare)
		}
	}
	return nil
}

// recheck asks t if it is time to. Nobody waits for that: a node that is dead takes a second to say nothing.
func (d *director) recheck(ctx context.Context, group *sync.WaitGroup, t target) *check {
	c, every := d.checks[t], max(checkEvery, time.Duration(len(d.checks))*checkApart)
	if c == nil {
		c = &check{}
	}
	if !d.holds.Load() {
		every *= standby
	}
	if c.running || time.Since(c.begun) < every-checkEvery/2 { // ticks are not that exact
		return c
	}
	c.running, c.begun = true, time.Now()
	group.Go(func() {
		passed := d.answers(ctx, "http://"+t.health.String()+"/healthz")
		d.mu.Lock()
		defer d.mu.Unlock()
		if passed != c.passed || !c.ended {
			poke(d.wake)
		}
		c.running, c.ended, c.passed = false, true, passed
	})
	return c
}

// loading is what the kernel was last asked for.
type loading struct {
	routes []route
	own    netip.Addr
	rules  int       // that it had then, see director.count
	looked time.Time // when that was, or it was last found there
}

// align loads routes if they are news. Every guardEvery it does so too if that has failed, this node has another address, or somebody has removed any of their rules.
func (d *director) align(ctx context.Context, was *loading, routes []route) {
	news := was.looked.IsZero() || !reflect.DeepEqual(was.routes, routes)
	if !news && time.Since(was.looked) < guardEvery {
		return
	}
	own := d.place.ownNow()
	news = news || own != was.own
	was.looked, was.own = time.Now(), own
	if !news && !d.refused.Load() && (len(routes) == 0 || was.rules > 0 && d.count() >= was.rules) {
		return
	}
	err := d.load(ctx, routeRules(own, d.place.Pods, routes))
	if told := d.refused.Swap(err != nil); err != nil && !told && ctx.Err() == nil {
		d.log.ErrorContext(ctx, "cannot send Services with externalTrafficPolicy Local to the nodes of their pods, will try again",
			"error", err, "needs", "the kernel's modules nft_dup_ipv4 (nft_dup_ipv6) and nft_hash")
	}
	for _, r := range routes {
		if !slices.ContainsFunc(was.routes, func(old route) bool { return reflect.DeepEqual(old, r) }) {
			d.log.InfoContext(ctx, "a Service with externalTrafficPolicy Local has other nodes", "address", r.address, "nodes", r.nodes)
		}
	}
	was.routes, was.rules = routes, d.count()
}

// readLocal keeps nothing of other Services.
func (p Place) readLocal(object []byte) (*local, error) {
	var from struct {
		Spec struct {
			LoadBalancerClass, ExternalTrafficPolicy, SessionAffinity string
			HealthCheckNodePort                                       uint16
			Ports                                                     []struct {
				Protocol string
				Port     uint16
			}
		}
		Status serviceStatus
	}
	if err := json.Unmarshal(object, &from); err != nil {
		return nil, fmt.Errorf("cannot read a Service: %w", err)
	}
	has := slices.DeleteFunc(from.Status.addresses(), func(a netip.Addr) bool { return !slices.Contains(p.Addresses, a) })
	ours := from.Spec.LoadBalancerClass == "" && len(has) > 0
	if !ours || from.Spec.ExternalTrafficPolicy != "Local" {
		return nil, nil
	}
	s := &local{address: has[0], healthPort: from.Spec.HealthCheckNodePort, affinity: from.Spec.SessionAffinity == "ClientIP"}
	for _, port := range from.Spec.Ports { // the API has seen to it that there are some, of TCP, UDP or SCTP
		s.ports = append(s.ports, fmt.Sprint(strings.ToLower(port.Protocol), " . ", port.Port))
	}
	return s, nil
}

// readNode keeps nothing of a node whose address is no neighbour's: a kubelet may say what it likes there.
func (p Place) readNode(object []byte) (*neighbour, error) {
	type condition struct{ Type, Status string }
	var from struct {
		Status struct {
			Addresses  []struct{ Type, Address string }
			Conditions []condition
		}
	}
	if err := json.Unmarshal(object, &from); err != nil {
		return nil, fmt.Errorf("cannot read a node: %w", err)
	}
	for _, has := range from.Status.Addresses {
		if a := parse(has.Address); has.Type == "InternalIP" && p.Nodes.Contains(a) && !slices.Contains(p.Addresses, a) {
			return &neighbour{a, slices.Contains(from.Status.Conditions, condition{"Ready", "False"})}, nil
		}
	}
	return nil, nil
}
