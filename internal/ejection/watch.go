// Package ejection keeps an API server from members of etcd that do not serve while others do (ADR 0066).
//
// An API server gives each member that it is connected with its share of the requests: one whose machine is off for 10 s,
// a frozen one for 40 s, one that is parted from its peers for ever. It gives none to a member that refuses connections.
package ejection

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"kuorum/internal/pause"
)

const (
	// probes is how many make a verdict. They are counted and not timed, so that a machine that stands still blames nobody.
	probes = 4
	// renewEvery leaves time for a second try before the kernel forgets a refusal.
	renewEvery = lasts / 3
)

// Watch is that of one server.
type Watch struct {
	Endpoints []string // client URLs, as the API server has them
	// Probe is nil when the member at an endpoint has served a request that takes a quorum. It must end with its context.
	Probe func(ctx context.Context, endpoint string) error
	Every time.Duration // the pause between two probes of a member
	// Refuse is Firewall.Refuse, or does the same.
	Refuse func(ctx context.Context, endpoints []string) error
	Log    *slog.Logger
}

// result is that of a probe.
type result struct {
	member int // in Endpoints
	passed bool
}

// Run blocks until ctx ends. Who is ejected then stays so until the kernel forgets it, or the next Run has judged for itself.
// With a single endpoint it returns at once: there is nowhere else to go.
func (w Watch) Run(ctx context.Context) {
	if len(w.Endpoints) < 2 {
		return
	}
	results := make(chan result)
	var probing sync.WaitGroup
	for member := range w.Endpoints {
		probing.Go(func() { w.probe(ctx, member, results) })
	}
	go func() {
		probing.Wait()
		close(results)
	}()
	seen, kernel := newTally(len(w.Endpoints)), refusals{refuse: w.Refuse, log: w.Log, told: time.Now()}
	for r := range results {
		seen.add(r)
		kernel.keep(ctx, seen.ejected(w.Endpoints))
	}
}

// probe asks each member at its own pace: one that hangs must not slow the others down.
func (w Watch) probe(ctx context.Context, member int, results chan<- result) {
	for pause.For(ctx, w.Every) {
		limited, cancel := context.WithTimeout(ctx, probes*w.Every)
		err := w.Probe(limited, w.Endpoints[member])
		cancel()
		if ctx.Err() == nil {
			results <- result{member, err == nil}
		}
	}
}

// tally holds members against each other. The last one that has passed is behind nobody, so there is always one left.
type tally struct {
	behind [][]int // [a][b] is how many probes b has passed since a's last
	failed []int   // in a row
}

func newTally(members int) tally {
	t := tally{failed: make([]int, members)}
	for range members {
		t.behind = append(t.behind, make([]int, members))
	}
	return t
}

func (t tally) add(r result) {
	if r.passed {
		for _, row := range t.behind {
			row[r.member]++
		}
		clear(t.behind[r.member])
		t.failed[r.member] = 0
		return
	}
	// What a member has passed outlasts an election, but not more: it may be the probes that fail, and no member.
	if t.failed[r.member]++; t.failed[r.member] >= probes {
		for _, row := range t.behind {
			row[r.member] = 0
		}
	}
}

// ejected are the endpoints of members that have failed their last probe, and are too far behind any other.
func (t tally) ejected(endpoints []string) (ejected []string) {
	for member, row := range t.behind {
		if t.failed[member] > 0 && slices.Max(row) >= probes {
			ejected = append(ejected, endpoints[member])
		}
	}
	return ejected
}

// refusals is what the kernel was told last.
type refusals struct {
	refuse func(context.Context, []string) error
	log    *slog.Logger

	endpoints []string
	told      time.Time
	empty     bool // it has none, neither of an earlier agent
}

// keep tells the kernel what has changed, and the same again before it forgets. A failure is logged once for each change.
func (r *refusals) keep(ctx context.Context, endpoints []string) {
	changed := !slices.Equal(endpoints, r.endpoints)
	if !changed && (r.empty || time.Since(r.told) < renewEvery) {
		return
	}
	err := r.refuse(ctx, endpoints)
	if err != nil && changed {
		r.log.WarnContext(ctx, "requests may still go to members of etcd that do not serve", "error", err)
	}
	for _, endpoint := range without(endpoints, r.endpoints) {
		r.log.WarnContext(ctx, "a member of etcd is ejected: it does not serve, and others do", "member", endpoint)
	}
	for _, endpoint := range without(r.endpoints, endpoints) {
		r.log.InfoContext(ctx, "a member of etcd is ejected no more", "member", endpoint)
	}
	r.endpoints, r.told, r.empty = endpoints, time.Now(), len(endpoints) == 0 && err == nil
}

func without(all, some []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return slices.Contains(some, s) })
}
