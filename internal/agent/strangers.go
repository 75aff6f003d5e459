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
