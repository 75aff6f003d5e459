package endpoint

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/handover"
	"kuorum/internal/host"
	"kuorum/internal/ledger"
	"kuorum/internal/tickle"
	"kuorum/internal/vrrp"
)

// darkness is how long the outlook must not be lit (see pool.outlook) before the
// address should be elsewhere: another balancer would have to move all clients.
const darkness = 500 * time.Millisecond

// leastReunion is how long after a break of its link a router is impaired still, unless three
// intervals are longer. Whoever has the address by then says so several times in it.
const leastReunion = time.Second

const (
	// unproven is how long no API server must have said that it is ready before a side is taken to have no quorum. They are asked every 2 s.
	unproven = 4 * time.Second
	// callAfter is how long after a parting such a side has found that out: what /readyz says of etcd may be a second old.
	callAfter = unproven + 2*time.Second
)

// keeper runs the virtual router of this machine.
type keeper struct {
	log     *slog.Logger
	fronts  []netip.AddrPort // where the balancer listens at the virtual IP, at most one of each family
	clients *tickle.Clients  // whom it serves there
	others  tickle.Others    // whom the peers serve there
	turned  chan struct{}    // one waits there when the address has come or gone
	gone    atomic.Bool      // it has, since react looked last
	parted  chan struct{}    // one waits there when this machine has come to be of a minority
	open    func() tickler
	history *ledger.File[cluster.VIPChange] // nil: nowhere
	turns   chan vrrp.Change                // that history does not have yet
	// unpassed: packets are passed on no more, since react looked last.
	unpassed atomic.Bool
	// shun has new clients led to other machines than that one; nil but in a whole balancer. It must not block.
	shun func(machine netip.Addr)
	// repeaters speak for the router while this process, through which all clients go, gets no processor.
	repeaters vrrp.Repeaters

	// side is of moves in order; that of a machine without a router does nothing.
	side   atomic.Pointer[handover.Side]
	moving sync.Mutex // while the address is being moved by order

	mu       sync.Mutex
	cfg      VIP
	impaired bool
	stands   vrrp.Side
	runner   *vrrp.Runner // nil until there is one
}

// tickler is a host.Tickler, but for tests.
type tickler interface {
	Tickle(from, to netip.AddrPort) error
	Close() error
}

// newKeeper takes a valid configuration. Until its balancer has found an API
// server it leaves the address to others.
func newKeeper(cfg VIP, log *slog.Logger) *keeper {
	k := &keeper{
		cfg: cfg, log: log, impaired: true, clients: tickle.NewClients(), turned: make(chan struct{}, 1),
		open: func() tickler { return host.NewTickler() }, turns: make(chan vrrp.Change, 64), parted: make(chan struct{}, 1),
	}
	k.side.Store(new(handover.Side))
	if cfg.History != "" {
		k.history = ledger.New[cluster.VIPChange](cfg.History, remembered)
	}
	return k
}

// run takes part in keeping the address until ctx is done. Where that has moved in order
// and left connections here it returns when serving is done as well. Without a virtual IP
// a balancer is worth a lot still, so what fails here is logged, and tried again.
func (k *keeper) run(ctx, serving context.Context, look func() outlook) {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { k.follow(ctx, look) })
	all.Go(func() { beat(ctx, k.tick) }) // it may wait for nft, and the router must not
	all.Go(func() { k.react(ctx) })
	all.Go(func() { watch(ctx, formerInterval, nil, k.checkFormer) })
	over := make(chan struct{})
	defer close(over) // the last that is remembered is that the address was given up
	all.Go(func() { k.remember(over) })
	again(ctx, k.log, "keep the virtual IP", func(ctx context.Context) error { return k.takePart(ctx, serving) })
}

// part closes the connections that have lost the address as this balancer stops; those
// that a move in order has left here keep it for a while.
func (k *keeper) part() {
	if !k.moves().Stays() {
		k.clients.Close()
	}
}

// takePart keeps the address on the link of the machine's own, until ctx is done or that one
// is on another.
func (k *keeper) takePart(ctx, serving context.Context) error {
	router, err := k.config().router()
	if err != nil {
		return err
	}
	if router.Interface, err = host.LinkOf(router.Source); err != nil {
		return err
	}
	wire, err := vrrp.Open(ctx, router)
	if err != nil {
		return err
	}
	side := handover.New(handover.Place{Link: router.Interface, Own: router.Source, Fronts: k.fronts}, vrrp.NewHolder(router), k.log)
	runner, err := vrrp.New(router, wire, side, k.note, k.repeaters.For(router))
	if err != nil {
		return errors.Join(err, wire.Close())
	}
	k.mu.Lock()
	runner.SetImpaired(k.impaired)
	runner.SetSide(k.stands)
	k.runner = runner
	k.side.Store(side)
	if now, err := k.cfg.router(); err == nil { // it may have changed meanwhile
		_ = runner.SetPeers(now.Peers, now.Priority) // as valid as what it has
	}
	k.mu.Unlock()
	err = runner.Run(ctx)
	if side.Stays() {
		if ctx.Err() != nil {
			<-serving.Done()
		}
		<-time.After(partingTime) // the connections with it are being closed
	}
	return errors.Join(err, side.Close())
}

func (k *keeper) config() VIP {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.cfg
}

// router is the one that runs, or that ran last; nil: there was none.
func (k *keeper) router() *vrrp.Runner {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.runner
}

// note logs every change of who holds the address, with its reason. It must not block.
func (k *keeper) note(c vrrp.Change) {
	if c.From != c.To {
		if c.From == vrrp.Active {
			k.gone.Store(true)
		}
		if c.To == vrrp.Active {
			k.moves().Came(c.At, resigned(c))
			if k.shun != nil && c.Silent {
				k.shun(c.Peer)
			}
		}
		k.turn()
	}
	if k.history != nil && (c.From == vrrp.Active) != (c.To == vrrp.Active) {
		select {
		case k.turns <- c:
		default:
			k.log.Error("the disk is too slow to remember a change of the virtual IP")
		}
	}
	args := []any{"state", c.To, "was", c.From, "reason", c.Reason}
	if c.Peer.IsValid() {
		args = append(args, "peer", c.Peer)
	}
	k.log.Info("virtual IP", args...)
}

// resigned is who has given the address up, if somebody has.
func resigned(c vrrp.Change) netip.Addr {
	if c.Resigned {
		return c.Peer
	}
	return netip.Addr{}
}

// turn has react look.
func (k *keeper) turn() {
	signal(k.turned)
}

// remember writes down when the address has come and gone: the router cannot wait for
// a disk. It returns when over is closed and all is written.
func (k *keeper) remember(over <-chan struct{}) {
	for {
		select {
		case c := <-k.turns:
			k.write(c)
		case <-over:
			if len(k.turns) == 0 {
				return
			}
		}
	}
}

func (k *keeper) write(c vrrp.Change) {
	if err := k.history.Add(changeOf(c)); err != nil {
		k.log.Error("a change of the virtual IP is not remembered", "error", err)
	}
}

// watch is called before run, with what listens at the virtual IP.
func (k *keeper) watch(ln net.Listener) {
	if tcp, ok := ln.Addr().(*net.TCPAddr); ok {
		k.fronts = append(k.fronts, tcp.AddrPort())
	}
}

// follow tells the router how the balancer is, and a move in order who is away. Light counts at once, darkness after a
// while. One that is apart from the others for so long that one of them has taken the
// address is impaired until it has heard that: it would take it back, and end all
// connections once more.
func (k *keeper) follow(ctx context.Context, look func() outlook) {
	// The others wait for three intervals, of which one may be over as the link breaks. What is away has been so for at least resending
	// when it is known, and is seen twice.
	interval := time.Duration(k.config().Interval)
	silence, reunion := max(3*listenInterval/2, 2*interval-resending), max(leastReunion, 3*interval)
	seen, together := time.Now(), time.Now() // the last light, or the start; and the last time not apart
	var alone time.Time                      // for the last time
	var call caller
	beat(ctx, func() {
		now := time.Now()
		o := look()
		if o.lit {
			seen = now
		}
		if o.reach != reachFew {
			together = now
		}
		if now.Sub(together) >= silence {
			alone = now
		}
		apart := now.Sub(alone) < reunion
		switch {
		case apart, now.Sub(seen) >= darkness:
			k.setImpaired(true)
		case o.lit:
			k.setImpaired(false)
		}
		switch {
		case apart, o.reach != reachAll && now.Sub(o.works) >= unproven:
			k.setSide(vrrp.Minority)
		case o.reach == reachMost:
			k.setSide(vrrp.Majority)
		default:
			k.setSide(vrrp.Neither)
		}
		if runner := k.router(); call.due(now, o) && runner != nil {
			runner.Remind()
		}
		for machine, since := range o.away {
			k.moves().Lost(machine, since)
		}
	})
}

// caller is for a side that has etcd's quorum without having most servers, as it may where etcd has machines of its own. It cannot
// know whether the other side works too, so it calls the clients only once for each time that it comes to work (ADR 0053).
type caller struct {
	parted time.Time // zero: most servers are reached
	called bool
}

func (c *caller) due(now time.Time, o outlook) bool {
	switch {
	case o.reach == reachAll || o.reach == reachMost:
		*c = caller{}
	case c.parted.IsZero():
		c.parted = now
	case now.Sub(o.works) >= unproven:
		c.called = false
	case !c.called && now.Sub(c.parted) >= callAfter:
		c.called = true
		return true
	}
	return false
}

func (k *keeper) setImpaired(impaired bool) { //nolint:revive // a state, not a switch between two functions
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.impaired == impaired {
		return
	}
	k.impaired = impaired
	if k.runner != nil {
		k.runner.SetImpaired(impaired)
	}
}

func (k *keeper) setSide(side vrrp.Side) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.stands == side {
		return
	}
	k.stands = side
	if k.runner != nil {
		k.runner.SetSide(side)
	}
	if side == vrrp.Minority {
		signal(k.parted)
	}
}

// replace takes over what may change while it runs.
func (k *keeper) replace(cfg VIP) error {
	router, err := cfg.router()
	if err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.runner != nil {
		if err := k.runner.SetPeers(router.Peers, router.Priority); err != nil {
			return err
		}
	}
	k.cfg.Peers, k.cfg.Rank = cfg.Peers, cfg.Rank
	k.others.Keep(router.Peers)
	return nil
}
