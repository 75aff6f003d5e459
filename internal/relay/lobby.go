package relay

import (
	"container/list"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// mostUnanswered bounds memory where descriptors are plenty. It is below the 28,232 ports that Linux has for connections to one server.
const mostUnanswered = 20_000

// lobby counts all clients, and says who goes when they are too many: the oldest that no server has answered yet. Anybody can
// connect and say nothing, or never end a first message; a real client does not wait for long. If all others have had an answer
// that is the one that has just come.
// One address has no more than three quarters of the room, and beyond that one of its own goes: a single machine that leaks connections keeps no other out.
type lobby struct {
	room int // for clients of either kind
	log  *slog.Logger

	mu      sync.Mutex
	all     crowd
	sources map[netip.Addr]*crowd // none is empty
	warned  time.Time
}

type crowd struct {
	clients    int
	unanswered list.List // of *Conn, the oldest first
}

// place is that of a client in a crowd.
type place struct {
	*crowd
	at *list.Element
}

func (c *crowd) add(client *Conn) place {
	c.clients++
	return place{c, c.unanswered.PushBack(client)}
}

func (c *crowd) takeOldest() *Conn { return c.unanswered.Remove(c.unanswered.Front()).(*Conn) }

func (p place) answered() { p.unanswered.Remove(p.at) }

func (p place) leave() {
	p.answered()
	p.clients--
}

// newLobby leaves a fifth of this process's descriptors to its other work, at two for a client.
func newLobby(log *slog.Logger) (*lobby, error) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return nil, os.NewSyscallError("getrlimit", err)
	}
	return &lobby{room: int(limit.Cur / 5 * 2), log: log, sources: map[netip.Addr]*crowd{}}, nil
}

// enter counts the client until it is closed. Once answered has been called it makes way for nobody.
func (l *lobby) enter(client *Conn, from netip.Addr) (answered func()) {
	all, own, surplus := l.add(client, from)
	client.atClose(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		all.leave()
		if own.leave(); own.clients == 0 {
			delete(l.sources, from)
		}
	})
	if surplus != nil {
		surplus.Reset()
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		all.answered()
		own.answered()
	}
}

func (l *lobby) add(client *Conn, from netip.Addr) (all, own place, surplus *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sources[from] == nil {
		l.sources[from] = new(crowd)
	}
	all, own = l.all.add(client), l.sources[from].add(client)
	switch {
	case own.clients > l.room/4*3:
		surplus = own.takeOldest()
	case all.clients > l.room && !l.reserved(from) || all.unanswered.Len() > mostUnanswered:
		surplus = all.takeOldest()
	}
	if surplus != nil && time.Since(l.warned) > time.Minute {
		l.warn()
	}
	return all, own, surplus
}

// reserved tells whether a client is one of the machine's own components, of which some get in however many others there are. The caller has l.mu.
func (l *lobby) reserved(from netip.Addr) bool {
	return from == netip.AddrFrom4([4]byte{127, 0, 0, 1}) && l.sources[from].clients <= l.room/20
}

// warn names the source with the most clients. The caller has l.mu.
func (l *lobby) warn() {
	l.warned = time.Now()
	largest, most := netip.Addr{}, 0
	for source, c := range l.sources {
		if c.clients > most {
			largest, most = source, c.clients
		}
	}
	go l.log.Warn("too many clients, some that have had no answer yet are reset; look at their largest source, and see docs/endpoints.md",
		"clients", l.all.clients, "room", l.room, "source", largest, "of_source", most) // no client must wait for a disk
}
