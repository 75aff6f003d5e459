package vrrp

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// hub is a network of routers in one process.
type hub struct {
	mu    sync.Mutex
	wires map[netip.Addr]*hubWire
}

type hubWire struct {
	hub    *hub
	source netip.Addr
	in     chan Packet
	closed chan struct{}
	once   sync.Once
	cut    bool // of the hub's mutex, as is gone
	gone   bool
	broken error
}

func (h *hub) wire(source netip.Addr) *hubWire {
	w := &hubWire{hub: h, source: source, in: make(chan Packet, 1000), closed: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wires[source] = w
	return w
}

func (h *hub) cut(w *hubWire, cut bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w.cut = cut
}

func (w *hubWire) Send(data []byte, to netip.Addr) error {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	if w.gone {
		return errLinkGone
	}
	if w.cut {
		return errors.New("the cable is out")
	}
	for source, other := range w.hub.wires {
		if other != w && !other.cut && (source == to || to.IsMulticast()) {
			other.in <- Packet{From: w.source, To: to, TTL: 255, Data: slices.Clone(data)}
		}
	}
	return nil
}

func (w *hubWire) Unread() bool { return len(w.in) > 0 }

func (w *hubWire) Receive() (Packet, error) {
	select {
	case p := <-w.in:
		return p, nil
	case <-w.closed:
		if w.broken != nil {
			return Packet{}, w.broken
		}
		return Packet{}, net.ErrClosed
	}
}

func (w *hubWire) Close() error {
	w.once.Do(func() { close(w.closed) })
	return nil
}

// hand is a Holder that remembers.
type hand struct {
	mu                  sync.Mutex
	start               time.Time
	holds               bool
	refuses, keeps      error // what Take and GiveUp say
	announced           []time.Duration
	away                bool          // given up since it was taken
	announcedAfterwards bool          // while it was
	slow                time.Duration // what Take takes
	parting             time.Duration // what GiveUp takes
	telling             time.Duration // what Announce takes
}

func (h *hand) Take() error {
	h.mu.Lock()
	slow := h.slow
	h.mu.Unlock()
	<-time.After(slow)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.refuses == nil {
		h.holds, h.away = true, false
	}
	return h.refuses
}

func (h *hand) GiveUp() error {
	h.mu.Lock()
	parting := h.parting
	h.mu.Unlock()
	<-time.After(parting)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.away = true
	if h.keeps == nil {
		h.holds = false
	}
	return h.keeps
}

func (h *hand) Announce() error {
	h.mu.Lock()
	telling := h.telling
	h.mu.Unlock()
	<-time.After(telling)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.announced = append(h.announced, time.Since(h.start))
	h.announcedAfterwards = h.announcedAfterwards || h.away
	return nil
}

func (h *hand) has() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.holds
}

func (h *hand) lose() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.holds = false
}

func (h *hand) delay(slow time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.slow = slow
}

func (h *hand) say(refuses, keeps error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refuses, h.keeps = refuses, keeps
}

// party is routers that run, 10.0.0.1 with the greatest priority.
type party struct {
	t       *testing.T
	hub     *hub
	wires   []*hubWire
	hands   []*hand
	runners []*Runner
	cancels []context.CancelFunc
	ends    []chan error
	changes []Change // of the first
}

// newParty must be called in a bubble of synctest.
func newParty(t *testing.T, n int, set func(*Config)) *party {
	p := &party{t: t, hub: &hub{wires: map[netip.Addr]*hubWire{}}}
	for i := range n {
		cfg := newConfig()
		cfg.Source, cfg.Priority, cfg.Peers = addr(byte(i+1)), Spread(i, n), nil
		for j := range n {
			if j != i {
				cfg.Peers = append(cfg.Peers, addr(byte(j+1)))
			}
		}
		if set != nil {
			set(&cfg)
		}
		wire, hand := p.hub.wire(cfg.Source), &hand{start: time.Now()}
		observe := func(c Change) {
			if i == 0 {
				p.changes = append(p.changes, c)
			}
		}
		r, err := New(cfg, wire, hand, observe, nil)
		if err != nil {
			t.Fatal(err)
		}
		p.wires, p.hands, p.runners = append(p.wires, wire), append(p.hands, hand), append(p.runners, r)
	}
	for _, r := range p.runners {
		ctx, cancel := context.WithCancel(t.Context())
		end := make(chan error, 1)
		go func() { end <- r.Run(ctx) }()
		p.cancels, p.ends = append(p.cancels, cancel), append(p.ends, end)
	}
	return p
}

// after lets time pass, and then wants the address at exactly these.
func (p *party) after(d time.Duration, want ...int) {
	p.t.Helper()
	synctest.Sleep(d)
	var got []int
	for i, h := range p.hands {
		if h.has() {
			got = append(got, i)
		}
	}
	if !slices.Equal(got, want) {
		for i, r := range p.runners {
			p.t.Logf("%d: %+v", i, r.Status())
		}
		p.t.Fatalf("the address is at %v, wanted at %v", got, want)
	}
}

func (p *party) stop() {
	for i, cancel := range p.cancels {
		cancel()
		if err := <-p.ends[i]; err != nil {
			p.t.Errorf("router %d ends with %v", i, err)
		}
		if p.hands[i].has() {
			p.t.Errorf("router %d keeps the address after its end", i)
		}
		if p.hands[i].announcedAfterwards {
			p.t.Errorf("router %d announced what it had not", i)
		}
	}
}

func bubble(t *testing.T, n int, set func(*Config), do func(*party)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p := newParty(t, n, set)
		do(p)
		p.stop()
	})
}
