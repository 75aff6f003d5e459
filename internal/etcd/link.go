package etcd

import (
	"context"
	"log/slog"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/pause"
)

const (
	// flapsMost is how often a leader may lose its quorum and find it again in flapTime
	// before it is better off as a follower.
	flapsMost = 3
	flapTime  = 20 * time.Second
	// restFactor keeps looking to two hundredths of a processor on a machine with very
	// many connections.
	restFactor = 50
	// longestRest is for a look that was slow because the machine stood still.
	longestRest = 2 * time.Second
	// goneAfter is etcd's own limit for a stream on which nothing comes (rafthttp.DefaultConnReadTimeout). It has none for sending a snapshot.
	goneAfter = 5 * time.Second
)

// LinkWatch sees that the way from a member to the others comes and goes. A leader with
// such a link stops all writes again and again, and may do so for ever: the followers
// wait for longer than each break lasts, so that none of them is elected.
//
// It also ends the member's connections with one that is gone. A snapshot that was under way would be given up only when TCP
// tries next, as long after a break as that has lasted, and its receiver gets nothing else until then (ADR 0059).
type LinkWatch struct {
	Port     uint16              // of members among themselves
	Others   func() []netip.Addr // members, without this one
	Patience time.Duration       // with an answer: half of an election's timeout
	// Flaps is called when a quorum has just been found again, with those that answer.
	Flaps func(ctx context.Context, reached []netip.Addr)
	Log   *slog.Logger

	unable sync.Once // it was logged that connections cannot be ended
}

// Run looks twice in Patience until ctx ends, and a minute later where the kernel does not tell.
func (w *LinkWatch) Run(ctx context.Context) {
	var seen flaps
	var looks pace
	for {
		began := time.Now()
		silences, err := host.Silences(w.Port)
		rest := max(w.Patience/2, looks.rest(time.Since(began)))
		if err != nil {
			w.Log.Warn("a link that comes and goes is not noticed for a minute", "error", err)
			rest = time.Minute
		} else {
			w.judge(ctx, &seen, began, silences)
			w.hangUp(silences)
		}
		if !pause.For(ctx, rest) {
			return
		}
	}
}

// pace is how long the last look took.
type pace struct{ last time.Duration }

// rest is the pause that looks of that length call for. One slow look alone has waited for a processor, and a rest
// after it would be longer than a break of the link.
func (p *pace) rest(took time.Duration) time.Duration {
	usual := min(took, p.last)
	p.last = took
	return min(restFactor*usual, longestRest)
}

func (w *LinkWatch) judge(ctx context.Context, seen *flaps, now time.Time, silences map[netip.Addr]time.Duration) {
	others := w.Others()
	reached := slices.DeleteFunc(slices.Clone(others), func(a netip.Addr) bool {
		silence, connected := silences[a]
		return !connected || silence >= w.Patience
	})
	// Of two members each is at an end of the same link.
	if seen.see(now, len(reached)+1 >= cluster.Quorum(len(others)+1)) && len(others) > 1 {
		w.Flaps(ctx, reached)
	}
}

func (w *LinkWatch) hangUp(silences map[netip.Addr]time.Duration) {
	after := max(goneAfter, 2*w.Patience)
	for peer, silence := range silences {
		if silence < after {
			continue
		}
		switch n, err := host.ResetSilent(w.Port, peer, after); {
		case err != nil:
			w.unable.Do(func() {
				w.Log.Warn("a member of etcd that is cut off during a snapshot may wait two minutes for the next", "error", err)
			})
		case n > 0:
			w.Log.Info("connections with a silent member of etcd were ended", "peer", peer, "connections", n)
		}
	}
}

// flaps are the times at which a quorum was found again.
type flaps struct {
	lost  bool
	found []time.Time
}

// see takes whether a quorum is reached now. It is true when that has just come back
// too often, and counts from the beginning then.
func (f *flaps) see(now time.Time, reached bool) bool {
	back := f.lost && reached
	f.lost = !reached
	if !back {
		return false
	}
	f.found = slices.DeleteFunc(append(f.found, now), func(at time.Time) bool { return now.Sub(at) > flapTime })
	if len(f.found) < flapsMost {
		return false
	}
	f.found = nil
	return true
}

// Yield gives the lead of etcd to a voter at one of these addresses, if the member at the
// first endpoint has it. It returns the heir's name and term; no name: nothing was given.
func (c *Client) Yield(ctx context.Context, heirs []netip.Addr) (heir string, term uint64, err error) {
	s := c.Status(ctx)
	i := slices.IndexFunc(s.Members, func(m cluster.EtcdMember) bool {
		return !m.Learner && m.ID != s.ID && slices.ContainsFunc(heirs, func(a netip.Addr) bool { return isAt(m, a) })
	})
	if s.Error != "" || s.Leader != s.ID || i < 0 {
		return "", 0, nil
	}
	if err := c.MoveLeader(ctx, s.Members[i].ID); err != nil {
		return "", 0, err
	}
	return s.Members[i].Name, max(s.Term+1, c.Status(ctx).Term), nil // it may not have applied an entry of the new term yet
}

func isAt(m cluster.EtcdMember, address netip.Addr) bool {
	return slices.ContainsFunc(m.PeerURLs, func(text string) bool {
		u, err := url.Parse(text)
		return err == nil && u.Hostname() == address.String()
	})
}
