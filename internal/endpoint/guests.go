package endpoint

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"kuorum/internal/handover"
	"kuorum/internal/host"
	"kuorum/internal/pause"
	"kuorum/internal/relay"
	"kuorum/internal/tickle"
	"kuorum/internal/vrrp"
)

// receive has a client of the virtual IP known for as long as it is connected. k may be nil.
func (k *keeper) receive(client *relay.Conn, from, at netip.AddrPort) (leave func()) {
	if k == nil || !slices.Contains(k.fronts, at) {
		return nil
	}
	return k.clients.Add(from, reset{client})
}

// reset closes a connection without a word: its packets would reach nobody.
type reset struct{ *relay.Conn }

func (r reset) Close() error {
	r.Reset()
	return nil
}

// react does for the clients what their kernels cannot know. When the address has
// come, those that another machine had are reset. When it has gone, our own
// connections with it are closed, since their packets go elsewhere now, and their
// clients are reset by whoever has the address: it may have had that all along, while
// a parted network did not show it. After a move in order their packets come here
// still, and they end by themselves; those who were another machine's answer there.
func (k *keeper) react(ctx context.Context) {
	var sending sync.WaitGroup
	defer sending.Wait()
	stop := func() {}
	defer func() { stop() }()
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.parted:
			sending.Go(func() { k.tickleOwn(ctx) })
			continue
		case <-k.turned:
		}
		var moved []*tickle.Others
		// The router tells its status when all has been done that a change asks for:
		// the address is here by then, or gone. It may have gone and come again.
		here := k.router() != nil && k.router().Status().State == vrrp.Active
		if gone := k.gone.Swap(false); gone || here {
			stop() // what an earlier move has left
			if gone && k.moves().Stays() {
				seeing, cancel := context.WithCancel(ctx)
				stop = cancel
				sending.Go(func() { k.seeOut(seeing) })
			} else if gone {
				moved = append(moved, k.closeOwn(ctx))
			}
		}
		if k.unpassed.Swap(false) || here {
			moved = append(moved, &k.others)
		}
		// To its end, also if the address turns again: it is no less true then.
		for _, clients := range moved {
			sending.Go(func() { k.tickle(ctx, clients) })
		}
	}
}

// tickleOwn is for a machine of a minority. They call its clients back, and do not know of the connections
// that these have made here meanwhile. The second time is for those that were made during the first.
func (k *keeper) tickleOwn(ctx context.Context) {
	for range 2 {
		k.tickle(ctx, only(k.clients.Now()))
	}
}

// closeOwn closes our own connections and returns whose they were.
func (k *keeper) closeOwn(ctx context.Context) *tickle.Others {
	clients := k.clients.Close()
	if len(clients) > 0 {
		k.log.InfoContext(ctx, "the virtual IP is elsewhere, closed the connections with it", "connections", len(clients))
	}
	return only(clients)
}

// only knows of these clients, of no machine in particular.
func only(clients []netip.AddrPort) *tickle.Others {
	var some tickle.Others
	some.Remember(netip.Addr{}, clients)
	return &some
}

// tickle has clients notice that the address has moved. An answer that comes to a
// machine with their connection does them no harm.
func (k *keeper) tickle(ctx context.Context, clients *tickle.Others) {
	out := k.open()
	r := tickle.Send(ctx, clients, func(client netip.AddrPort) error {
		for _, front := range k.fronts {
			if front.Addr().Is4() == client.Addr().Is4() {
				return out.Tickle(front, client)
			}
		}
		return fmt.Errorf("this machine has no virtual IP of the family of %s", client)
	})
	if err := errors.Join(r.Last, out.Close()); err != nil {
		k.log.WarnContext(ctx, "not all clients of the virtual IP could be told that it has moved", "failures", r.Failed, "last_error", err)
	}
	if r.Clients > 0 {
		k.log.InfoContext(ctx, "had clients find out where the virtual IP is", "clients", r.Clients)
	}
}

// moves is what this machine does in moves of the address in order.
func (k *keeper) moves() *handover.Side { return k.side.Load() }

// move hands the address over, with the connections where that is asked for.
func (k *keeper) move(r *http.Request) error {
	to, err := netip.ParseAddr(r.URL.Query().Get("to"))
	if err != nil {
		return err
	}
	runner, side := k.router(), k.moves()
	if runner == nil {
		return errNoRouter
	}
	if !k.moving.TryLock() {
		return errors.New("it is being moved already")
	}
	defer k.moving.Unlock()
	if r.URL.Query().Get("keep") == "true" {
		side.Offer()
	}
	err = runner.Move(r.Context(), to)
	if err != nil {
		side.Withdraw()
	}
	return err
}

// expect prepares this machine for a move to it.
func (k *keeper) expect(r *http.Request) error {
	from, err := netip.ParseAddr(r.URL.Query().Get("from"))
	if err != nil {
		return err
	}
	if !slices.Contains(k.config().Peers, from.String()) {
		return fmt.Errorf("%s is no peer of this machine", from)
	}
	if k.router() == nil || k.fronts == nil {
		return errNoRouter
	}
	return k.moves().Expect(time.Now(), handover.Former{Address: from, NoIPv6: r.URL.Query().Get("noIPv6") == "true"}, k.clients.Now())
}

const (
	// quiet is how long nothing has gone either way on a connection that may be
	// closed. What is under way longer without a byte is closed with it.
	quiet = 5 * time.Second
	// partingTime is for the last packets of connections, which need the address.
	partingTime = 300 * time.Millisecond
)

// seeOut closes the connections that were left here when the address moved, each at
// a quiet moment, or at the end of the window. A server that stops in order ends
// those with its own API server itself: that tells its clients (GOAWAY). When ctx
// ends the address is here again, or this process ends.
func (k *keeper) seeOut(ctx context.Context) {
	side := k.moves()
	left := k.clients.Each(func(io.Closer) {})
	k.log.InfoContext(ctx, "the virtual IP has moved, its connections stay until they end", "connections", left)
	if outlast(ctx, side, k.clients.Each) && side.Stays() {
		k.clients.Close()
		side.Leave()
		k.tick() // now: who connects from here must find the new holder
	}
}

// former is the part of a *handover.Side that is a former holder's.
type former interface {
	Stays() bool
	Bar()
	Unbar()
}

// outlast waits until no client is left and none can come, or the window is over, and reports
// whether ctx goes on. each does something with every client, and counts them.
func outlast(ctx context.Context, side former, each func(func(io.Closer)) int) bool {
	for end := time.Now().Add(handover.Window); side.Stays() && time.Now().Before(end); {
		if !pause.For(ctx, 100*time.Millisecond) {
			return false
		}
		if each(closeQuiet) > 0 {
			continue
		}
		side.Bar() // this machine's own processes still find the address here, and connect anew
		if !pause.For(ctx, partingTime) {
			return false
		}
		if each(func(io.Closer) {}) == 0 {
			break
		}
		side.Unbar()
	}
	return true
}

// tick ends what time ends of moves.
func (k *keeper) tick() {
	if side := k.moves(); side.Tick(time.Now(), k.others.None(side.For())) {
		k.passNoMore()
	}
}

const (
	// formerInterval is between two checks of a former holder's balancer.
	formerInterval = 500 * time.Millisecond
	// formerPatience is what that gets for an answer. A SYN that was lost is sent again after half of it.
	formerPatience = 2 * time.Second
)

// checkFormer has no more packets passed on to a balancer that hangs: its kernel would take them, and its clients wait.
func (k *keeper) checkFormer(ctx context.Context) {
	side, begun := k.moves(), time.Now()
	if from := side.For(); from.IsValid() && silentFront(ctx, netip.AddrPortFrom(from, k.fronts[0].Port()), formerPatience) {
		k.log.WarnContext(ctx, "the balancer of the virtual IP's former holder does not answer", "machine", from)
		side.Lost(from, begun)
	}
}

// silentFront tells whether another balancer takes that long to close the connection of a client that leaves without a word.
// That takes its process, and no API server: how slow those are says nothing of it.
func silentFront(ctx context.Context, front netip.AddrPort, patience time.Duration) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answer := make(chan error, 1)
	go func() { answer <- knock(ctx, front) }()
	late, _ := await(answer, patience) // a refusal is an answer too
	return late
}

// knock blocks until the other side has ended the connection, or ctx ends.
func knock(ctx context.Context, front netip.AddrPort) error {
	conn, err := (&net.Dialer{}).DialTCP(ctx, "tcp", netip.AddrPort{}, front)
	if err != nil {
		return err
	}
	defer closeAll(conn)
	defer context.AfterFunc(ctx, func() { closeAll(conn) })()
	if err := conn.CloseWrite(); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}

// passNoMore has react tell those whose packets were passed on. The address may have moved on: its holder knows nothing of this.
func (k *keeper) passNoMore() {
	k.unpassed.Store(true)
	k.turn()
}

func closeQuiet(conn io.Closer) {
	r, ok := conn.(reset)
	if !ok {
		return
	}
	if last, err := host.LastExchange(r); err == nil && isQuiet(last) {
		_ = r.Conn.Close() // in order: the client reads its end
	}
}

func isQuiet(last host.Exchange) bool {
	return min(last.Sent, last.Received) >= quiet && !last.Unacknowledged
}
