package addresspool

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/pause"
	"kuorum/internal/vrrp"
)

const (
	// interval makes a dead node's addresses be elsewhere within two seconds.
	interval = 500 * time.Millisecond
	look     = time.Second
	// guardEvery is how often the guard is loaded again: somebody may have removed it.
	guardEvery = 5 * time.Second
)

// Place is what a node must know to hold the addresses in its turn. All nodes have the same Addresses and ID.
//
// It holds all of them at any time, whether Services have them or not: so it need not hear of Services to do so, and
// none is interrupted when another comes or goes.
type Place struct {
	Own       netip.Addr   `json:"own"` // this node's address
	Addresses []netip.Addr `json:"addresses"`
	ID        uint8        `json:"id"` // of the virtual router
	// Priority is this node's, see vrrp.Config.
	Priority uint8 `json:"priority"`
	// Health are URLs that answer 200 while this node leads packets to Services, and their
	// answers back.
	Health []string `json:"health"`
	// API are URLs that answer 200 while this node reaches the API, and so hears where pods are.
	API []string `json:"api"`
	// Nodes is the network of the nodes, Pods the range of all pods.
	Nodes netip.Prefix `json:"nodes"`
	Pods  netip.Prefix `json:"pods"`
	// Nodes6 and Pods6 are the same of IPv6, where Addresses has some of that.
	Nodes6 netip.Prefix `json:"nodes6,omitzero"`
	Pods6  netip.Prefix `json:"pods6,omitzero"`
	// Kubeconfig is the path of one whose user may watch Services and nodes.
	Kubeconfig string `json:"kubeconfig"`
}

// ReadPlace reads the JSON of a Place, and fails if that is not complete.
func ReadPlace(path string) (Place, error) {
	var p Place
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &p)
	}
	if err == nil && !slices.ContainsFunc(p.Addresses, netip.Addr.Is4) {
		err = errors.New("there are no addresses of IPv4")
	}
	if err == nil {
		router := p.router()
		router.Interface = "any"
		err = router.Validate()
	}
	if err != nil {
		return Place{}, fmt.Errorf("cannot read which addresses Services get in %s: %w", path, err)
	}
	return p, nil
}

// router advertises the first address of IPv4 for all of them: an advertisement has room for a few only.
// Nodes need not know of each other, since they are heard by all on their link.
func (p Place) router() vrrp.Config {
	return vrrp.Config{
		VRID: p.ID, Addresses: p.families()[0].Addresses[:1], Source: p.Own, Multicast: true, Anybody: true, Priority: p.Priority, Interval: interval,
	}
}

// Hold has this node hold the addresses in its turn until ctx ends, and hands them over then, in a second at most. From api it hears which Services
// want their packets at the nodes of their pods. What fails is logged once, and tried again.
func (p Place) Hold(ctx context.Context, api Follower, repeaters vrrp.Repeaters, log *slog.Logger) {
	for told := ""; ctx.Err() == nil; pause.For(ctx, look) {
		// A holder that was killed has left them here, and there may be no router to see to that.
		if err := errors.Join(p.takePart(ctx, api, repeaters, log), host.DropAddresses(p.Addresses)); err != nil && err.Error() != told {
			told = err.Error()
			log.ErrorContext(ctx, "cannot hold the addresses of Services in turn, will try again", "error", err)
		}
	}
}

func (p Place) takePart(ctx context.Context, api Follower, repeaters vrrp.Repeaters, log *slog.Logger) (err error) {
	router := p.router()
	if router.Interface, err = host.LinkOf(router.Source); err != nil {
		return err
	}
	loadGuard := func(ctx context.Context) error {
		return p.loadAll(ctx, func(f Place) string { return guard(f.Addresses, router.Interface) })
	}
	if err := loadGuard(ctx); err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, p.loadAll(context.WithoutCancel(ctx), func(Place) string { return noGuard + noRoutes }))
	}()
	wire, err := vrrp.Open(ctx, router)
	if err != nil {
		return err
	}
	var directors []*director
	for _, f := range p.families() {
		directors = append(directors, newDirector(f, log))
	}
	runner, err := vrrp.New(router, wire, holder{router, p.Addresses}, func(c vrrp.Change) {
		for _, d := range directors {
			d.hold(c.To == vrrp.Active)
		}
		log.Info("addresses of Services", "state", c.To, "was", c.From, "reason", c.Reason, "peer", c.Peer)
	}, repeaters.For(router))
	if err != nil {
		return errors.Join(err, wire.Close())
	}
	p.standAs(unfit, runner)
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { p.keepRank(ctx, runner, directors, log) })
	watching.Go(func() { keepGuard(ctx, log, loadGuard) })
	for _, d := range directors {
		watching.Go(func() { d.run(ctx, api) })
	}
	return runAndHandOver(ctx, runner)
}

// runAndHandOver keeps the addresses after ctx has ended until another node has them: that waits for its turn, a fifth of a second or so.
func runAndHandOver(ctx context.Context, runner *vrrp.Runner) error {
	running, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	defer context.AfterFunc(ctx, func() {
		runner.Offer()
		end()
	})()
	return runner.Run(running)
}

// keepRank has the router take part as this node's fitness has it, until ctx ends.
func (p Place) keepRank(ctx context.Context, runner *vrrp.Runner, directors []*director, log *slog.Logger) {
	hindered := func(d *director) bool { return d.refused.Load() || !d.place.ownNow().IsValid() }
	see := func() sight {
		s := sight{healthy: allAnswer(ctx, p.Health), hasAPI: allAnswer(ctx, p.API), refused: slices.ContainsFunc(directors, hindered)}
		runner.SetSide(s.side())
		router := runner.Status()
		s.holds, s.needed = router.State == vrrp.Active, router.ActivePriority == unfitPriority
		return s
	}
	watch(ctx, see, func(f fitness) {
		p.standAs(f, runner)
		log.InfoContext(ctx, "addresses of Services", "this_node", f)
	})
}

func (p Place) standAs(f fitness, runner *vrrp.Runner) {
	priority, impaired := f.rank(p.Priority)
	runner.SetImpaired(impaired)
	_ = runner.SetPeers(nil, priority) // it is valid if p's own is
}

// keepGuard loads the guard again and again until ctx ends.
func keepGuard(ctx context.Context, log *slog.Logger, load func(context.Context) error) {
	for failed := false; ; {
		pause.For(ctx, guardEvery)
		if ctx.Err() != nil {
			return
		}
		err := load(ctx)
		if err != nil && !failed && ctx.Err() == nil {
			log.ErrorContext(ctx, "cannot load the guard of the addresses of Services, will try again", "error", err)
		}
		failed = err != nil
	}
}

// holder puts all addresses on the router's link. Only what differs is asked of the kernel: it is done each
// second.
type holder struct {
	router vrrp.Config
	all    []netip.Addr
}

// only is a holder of those that are on this machine now, or of those that are not.
func (h holder) only(here bool) (vrrp.Holder, error) {
	have, err := host.AllAddresses()
	some := slices.DeleteFunc(slices.Clone(h.all), func(a netip.Addr) bool { return slices.Contains(have, a) != here })
	h.router.Addresses, h.router.Excluded = slices.DeleteFunc(slices.Clone(some), netip.Addr.Is6), slices.DeleteFunc(some, netip.Addr.Is4)
	return vrrp.NewHolder(h.router), err
}

// Take implements vrrp.Holder.
func (h holder) Take() error {
	missing, err := h.only(false)
	if err != nil {
		return err
	}
	return missing.Take()
}

// GiveUp implements vrrp.Holder.
func (h holder) GiveUp() error {
	present, err := h.only(true)
	if err != nil {
		return err
	}
	return present.GiveUp()
}

// Announce implements vrrp.Holder.
func (h holder) Announce() error {
	h.router.Addresses = h.all
	return vrrp.NewHolder(h.router).Announce()
}
