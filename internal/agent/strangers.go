package agent

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// Any pod can connect, since machines that join have no certificate yet, and the kernel ends pods before it ends an agent.
// So what such callers can make it hold is bounded.
const (
	maxStrangers = 256     // connections
	maxHeader    = 1 << 10 // bytes; net/http allows 4 KiB more
)

// strangers are the connections on which nobody has asked with a certificate yet. The zero value has none. It may be used
// by several goroutines.
type strangers struct {
	mu   sync.Mutex
	list []stranger // the oldest first
}

type stranger struct {
	conn net.Conn
	from string // an IP address
}

// admit refuses nobody, for an agent is a stranger too as it connects, and shares its address with its node's pods. To make
// room it hangs up on the oldest connection of the address that has most.
func (s *strangers) admit(conn net.Conn) {
	from, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.list = append(s.list, stranger{conn, from}); len(s.list) <= maxStrangers {
		return
	}
	count, most := map[string]int{}, 0
	for _, c := range s.list {
		count[c.from]++
		most = max(most, count[c.from])
	}
	i := slices.IndexFunc(s.list, func(c stranger) bool { return count[c.from] == most })
	hangUp(s.list[i].conn)
	s.list = slices.Delete(s.list, i, i+1)
}

// forget is for a connection that has ended, or has shown a certificate.
func (s *strangers) forget(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(c stranger) bool { return c.conn == conn })
}

// maxOfOne is how many connections a worker or a balancer may have: a few serve it, and each may hold a megabyte.
const maxOfOne = 32

// suspects are the connections of nodes that may have been broken into (ADR 0049), by the names in their certificates, the oldest
// first. Its Server's lock guards it.
type suspects map[string][]net.Conn

// admit hangs up on the oldest connection of a node that has too many. One that is known already stays as it is.
func (s suspects) admit(name string, conn net.Conn) {
	if slices.Contains(s[name], conn) {
		return
	}
	if s[name] = append(s[name], conn); len(s[name]) > maxOfOne {
		hangUp(s[name][0])
		s[name] = slices.Delete(s[name], 0, 1)
	}
}

// forget is for a connection that has ended.
func (s suspects) forget(conn net.Conn) {
	for name, conns := range s {
		if s[name] = slices.DeleteFunc(conns, func(c net.Conn) bool { return c == conn }); len(s[name]) == 0 {
			delete(s, name)
		}
	}
}

// hushed is the log of net/http, with one failed handshake a minute at most: a flood of them would have all else rotated away.
type hushed struct {
	slog.Handler

	mu     sync.Mutex
	next   time.Time // from when one is told again
	untold int
}

func (h *hushed) Handle(ctx context.Context, r slog.Record) error {
	if strings.Contains(r.Message, "TLS handshake error") && !h.tells(&r) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// tells adds to a record how many were left out before it.
func (h *hushed) tells(r *slog.Record) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r.Time.Before(h.next) {
		h.untold++
		return false
	}
	r.Add("untold_before", h.untold)
	h.next, h.untold = r.Time.Add(time.Minute), 0
	return true
}
