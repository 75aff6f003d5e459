// Package relay carries bytes between TCP clients and their servers, in a few loops that the kernel tells
// which sockets are ready (epoll(7)). A message costs it two system calls, and a connection that says nothing no
// goroutine and no buffer. Which server a client gets is for its user to say. See ADR 0051.
package relay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Config is what a relay does with clients. Its functions, as those of Dial and Join, are called by goroutines
// that serve many clients: they must not block.
type Config struct {
	// Arrive hears of each client as it connects to the listener at. leave, unless it is nil, is called once when that is closed.
	Arrive func(client *Conn, from, at netip.AddrPort) (leave func())
	// Lead gets each client that has sent something, which is still unread: clients of TLS speak first (RFC 8446, 2),
	// and one that does not is to cost no server anything. Sooner or later it must be joined or closed.
	Lead func(client *Conn)
	// Mute is how long a client may be connected before that.
	Mute time.Duration
	// LastWords is how long a client may go on after its server has ended its side. That one has closed the connection
	// by then, which the kernel tells only who sends to it: a client that stays, and says nothing, would have its
	// connection for ever. What is still on its way to the client arrives nevertheless. Where the server has broken
	// off with an answer waiting here, the time begins anew whenever the client takes some of that.
	LastWords time.Duration
	// KeepAlive is that of all connections at first, see Conn.KeepAlive. Nothing else finds peers that have vanished.
	KeepAlive time.Duration
	// Refuse is closed by who wants no more clients, and keeps those that are there.
	Refuse <-chan struct{}
	Log    *slog.Logger
}

// mostLoops carry more than any API servers can answer. Each takes a thread and three descriptors.
const mostLoops = 4

// AddProcessor raises GOMAXPROCS by the one that Serve leaves to others. A process that relays calls it once, before
// that: with a single one, all else would wait for 10 ms at a time while clients are busy.
func AddProcessor() { runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 1) }

// Serve relays the clients of listeners, which it owns and which must be plain TCP. It blocks until ctx is done, then
// returns nil, or until one of them fails for good; either way it has closed them and all connections. A Shortage is waited out.
// However much clients have to say, it leaves one of GOMAXPROCS to the rest of the process, if there are several.
// It leaves a fifth of RLIMIT_NOFILE too. Where clients would need that, or be over 20,000, one is reset: an old one without an answer if those are over a quarter,
// else the newest of the address that has the most. That may be a new one, which is closed already when Arrive hears of it.
func Serve(ctx context.Context, listeners []net.Listener, cfg Config) error {
	for _, ln := range listeners {
		defer ln.Close()
	}
	lobby, err := newLobby(cfg.Log)
	if err != nil {
		return fmt.Errorf("cannot relay connections: %w", err)
	}
	var loops []*loop
	for range min(max(1, runtime.GOMAXPROCS(0)-1), mostLoops) {
		l, err := newLoop(cfg)
		if err != nil {
			return fmt.Errorf("cannot relay connections: %w", err)
		}
		defer l.close()
		loops = append(loops, l)
	}
	serving, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var doors []*door
	for _, ln := range listeners {
		d, err := newDoor(ln, loops, lobby, fail)
		if err != nil {
			return cannotAccept(ln.Addr(), err)
		}
		doors = append(doors, d)
	}
	var running sync.WaitGroup
	for _, l := range loops {
		running.Go(func() { fail(l.run(serving)) })
	}
	select {
	case <-serving.Done():
	case <-cfg.Refuse:
	}
	for _, d := range doors {
		d.close()
	}
	running.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(serving)
}

// Shortage tells that this process lacks what a connection takes, ports, descriptors or memory, or
// that a client has gone: accepting and connecting may work again later.
func Shortage(err error) bool {
	passing := []syscall.Errno{
		syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.ENOSPC, syscall.EADDRNOTAVAIL, syscall.ECONNABORTED,
	}
	return slices.ContainsFunc(passing, func(errno syscall.Errno) bool { return errors.Is(err, errno) })
}
