package relay

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

const (
	// clientsInTurn is how many come in before all that are there have had their turn.
	clientsInTurn = 32
	// A door stays shut for a time between these after a shortage, twice as long after each.
	leastShut, mostShut = 5 * time.Millisecond, time.Second
)

// door is a listener. The first of the loops attends to it, and each client goes to the one that has the fewest.
type door struct {
	*Conn
	at    netip.AddrPort
	loops []*loop
	lobby *lobby
	fail  func(error) // hears that it has failed for good

	tuned bool          // nobody waits who came before it had its options
	shut  time.Duration // how long it was last; 0: a client has come in since
	until time.Time
}

// newDoor takes the socket from ln, which it closes: Go's own poller would wake a thread for each client.
func newDoor(ln net.Listener, loops []*loop, lobby *lobby, fail func(error)) (*door, error) {
	defer ln.Close()
	tcp, ok := ln.(*net.TCPListener)
	if !ok {
		return nil, errors.New("that is no listener of TCP")
	}
	fd, err := duplicate(tcp)
	if err != nil {
		return nil, err
	}
	d := &door{Conn: loops[0].newConn(fd), at: tcp.Addr().(*net.TCPAddr).AddrPort(), loops: loops, lobby: lobby, fail: fail}
	d.ready = d.turn
	if err := errors.Join(d.KeepAlive(d.loop.KeepAlive), d.control(spareAck), d.loop.add(d.Conn)); err != nil { // clients inherit its options
		d.close()
		return nil, err
	}
	return d, nil
}

func cannotAccept(at fmt.Stringer, err error) error {
	return fmt.Errorf("cannot accept connections on %s: %w", at, err)
}

func (d *door) turn() {
	if time.Now().Before(d.until) {
		return
	}
	var err error
	for i := 0; i < clientsInTurn && err == nil; i++ {
		err = d.admit()
	}
	switch {
	case errors.Is(err, syscall.EAGAIN) || errors.Is(err, net.ErrClosed):
		d.tuned = true
	case err == nil || errors.Is(err, syscall.ECONNABORTED):
		d.again()
	case Shortage(err):
		d.rest(err)
	default:
		d.fail(cannotAccept(d.at, err))
	}
}

func (d *door) rest(why error) {
	shut := min(max(2*d.shut, leastShut), mostShut)
	d.shut, d.until = shut, time.Now().Add(shut)
	time.AfterFunc(shut, d.again)
	go d.loop.Log.Warn("cannot accept a connection yet", "listen", d.at, "error", why, "retry_in", shut) // no client must wait for a disk
}

func (d *door) admit() error {
	var fd int
	var from netip.AddrPort
	err := d.control(func(listener int) (err error) {
		fd, from, err = accept(listener)
		return err
	})
	if err != nil {
		return err
	}
	d.shut = 0
	if !d.tuned {
		_ = tune(fd, d.loop.KeepAlive) // the listener has taken the same
	}
	l := slices.MinFunc(d.loops, func(a, b *loop) int { return cmp.Compare(a.load(), b.load()) })
	client := l.newConn(fd)
	client.answered = d.lobby.enter(client, from.Addr())
	client.awaitWord()
	if leave := l.Arrive(client, from, d.at); leave != nil {
		client.atClose(leave)
	}
	if err := l.add(client); err != nil && !errors.Is(err, net.ErrClosed) { // as it may be by who has heard of it
		client.close()
		return err
	}
	return nil
}

// awaitWord has a client led when it says something.
func (c *Conn) awaitWord() {
	mute := c.closeAfter(c.loop.Mute)
	c.ready = func() {
		switch {
		case !c.readable:
		case c.spent():
			c.close()
		default:
			mute.Stop()
			c.ready = func() {}
			c.loop.Lead(c)
		}
	}
}
