package relay

import (
	"container/heap"
	"container/list"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// mostClients bounds memory where descriptors are plenty. It is below the 28,232 ports that Linux has for connections to one server.
const mostClients = 20_000

// lobby counts all clients, and says who goes when they are too many.
type lobby struct {
	room int
	log  *slog.Logger

	mu         sync.Mutex
	clients    int
	unanswered list.List              // of *place, the oldest first
	sources    map[netip.Addr]*source // none is empty
	ranking    ranking                // of the same
	warned     time.Time
}

// source is an address that clients come from.
type source struct {
	address             netip.Addr
	clients, unanswered list.List // of *place, the oldest first
	free                int       // so many are not held against it
	rank                int
}

func (s *source) size() int { return s.clients.Len() - s.free }

// place is that of a client in the lobby.
type place struct {
	client                                  *Conn
	from                                    *source // nil when it has left
	inSource, inOwnUnanswered, inUnanswered *list.Element
}

func newLobby(log *slog.Logger) (*lobby, error) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return nil, os.NewSyscallError("getrlimit", err)
	}
	return &lobby{room: roomWith(limit.Cur), log: log, sources: map[netip.Addr]*source{}}, nil
}

// roomWith leaves a fifth of a process's descriptors to its other work, at two for a client.
func roomWith(descriptors uint64) int { return int(min(descriptors/5*2, mostClients)) }

// enter counts the client until it is closed, and resets one if they are too many then. answered is for when a server has answered it.
func (l *lobby) enter(client *Conn, from netip.Addr) (answered func()) {
	p, surplus := l.add(client, from)
	client.atClose(func() { l.leave(p) })
	if surplus != nil {
		surplus.client.Reset()
	}
	return func() { l.answered(p) }
}

// add gives the client a place. surplus, if there is one, has lost its own by that; it may be the same.
func (l *lobby) add(client *Conn, from netip.Addr) (p, surplus *place) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p = &place{client: client, from: l.source(from)}
	p.inSource, p.inOwnUnanswered, p.inUnanswered = p.from.clients.PushBack(p), p.from.unanswered.PushBack(p), l.unanswered.PushBack(p)
	heap.Fix(&l.ranking, p.from.rank)
	if l.clients++; l.clients <= l.room {
		return p, nil
	}
	l.warn()
	surplus = l.makesWay(p)
	l.remove(surplus)
	return p, surplus
}

func (l *lobby) answered(p *place) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.from != nil {
		l.endWait(p)
	}
}

func (l *lobby) leave(p *place) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.from != nil {
		l.remove(p)
	}
}

// makesWay is who goes for a new client. Anybody can connect and say nothing, or never end a first message, and a real client does not
// wait for long: where many wait it is one of them. But anybody gets an answer to a hello of TLS, too, and programs leak connections: else it is
// one of the largest source. The caller has l.mu, as for all below.
func (l *lobby) makesWay(newcomer *place) *place {
	largest, waiting := l.ranking[0], l.unanswered.Len()
	switch many := waiting > l.room/4; {
	case many && largest.unanswered.Len() > waiting/2:
		return largest.unanswered.Front().Value.(*place)
	case many:
		return l.unanswered.Front().Value.(*place)
	case largest.size() > newcomer.from.size():
		return largest.clients.Back().Value.(*place)
	}
	return newcomer
}

func (l *lobby) source(address netip.Addr) *source {
	if s := l.sources[address]; s != nil {
		return s
	}
	s := &source{address: address}
	if address == netip.AddrFrom4([4]byte{127, 0, 0, 1}) { // the machine's own components, however many addresses others have
		s.free = l.room / 20
	}
	l.sources[address] = s
	heap.Push(&l.ranking, s)
	return s
}

func (l *lobby) endWait(p *place) {
	l.unanswered.Remove(p.inUnanswered)
	p.from.unanswered.Remove(p.inOwnUnanswered)
}

func (l *lobby) remove(p *place) {
	l.endWait(p)
	s := p.from
	p.from = nil
	l.clients--
	if s.clients.Remove(p.inSource); s.clients.Len() > 0 {
		heap.Fix(&l.ranking, s.rank)
		return
	}
	heap.Remove(&l.ranking, s.rank)
	delete(l.sources, s.address)
}

func (l *lobby) warn() {
	if time.Since(l.warned) < time.Minute {
		return
	}
	l.warned = time.Now()
	go l.log.Warn("too many clients, some are reset; look at their largest source, and see docs/endpoints.md",
		"room", l.room, "source", l.ranking[0].address, "of_source", l.ranking[0].clients.Len()) // no client must wait for a disk
}

// ranking is a heap.Interface with the largest source first: who has thousands of addresses must not make each new client cost a search.
type ranking []*source

func (r *ranking) Len() int           { return len(*r) }
func (r *ranking) Less(i, j int) bool { return (*r)[i].size() > (*r)[j].size() }

func (r *ranking) Swap(i, j int) {
	all := *r
	all[i], all[j] = all[j], all[i]
	all[i].rank, all[j].rank = i, j
}

func (r *ranking) Push(s any) {
	s.(*source).rank = len(*r)
	*r = append(*r, s.(*source))
}

func (r *ranking) Pop() any {
	last := (*r)[len(*r)-1]
	*r = (*r)[:len(*r)-1]
	return last
}
