// Package outage has an API server start anew when its etcd is back after a long time (ADR 0059).
//
// It has a connection and an informer for each kind of object. Each tries again by itself, after pauses that grow to a minute
// or two, and the API server says that it is ready before all have: requests hang, or are authorized by what was true before.
//
// One whose etcd has no leader is ended before that (ADR 0060). It has given its caches up, and tells who watches to come
// back later and later; clients that find no server at all try each second.
package outage

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

const (
	// unreachableFor is when gRPC's pauses have grown to 10 s (its doc/connection-backoff.md), which is what a restart takes.
	unreachableFor = 15 * time.Second
	// leaderlessFor is a little more than the 30 s after which the watch cache gives up, and informers begin to pause.
	leaderlessFor = 35 * time.Second
	lookEvery     = 5 * time.Second
	// lookSooner is during an outage: the API server should be gone before it gets clients.
	lookSooner = 200 * time.Millisecond
	// longestLook is what one counts for at most. On a machine that stands still no pause grows.
	longestLook = 2 * time.Second
)

// Etcd is the members that the API server uses, as etcd.Client has them.
type Etcd interface {
	Statuses(context.Context) []cluster.EtcdStatus
	Unreachable() bool
}

var errLeaderless = errors.New("waits until its etcd has a leader")

// Watch is that of one server. It must not be copied.
type Watch struct {
	Etcd Etcd
	// Unsure is that the API server may reach other members than Etcd does, as through somebody's balancer. It is not held back then.
	Unsure bool
	// Process is the API server's; 0: there is none.
	Process func() (pid int)
	// Restart ends it, and has another one start when it May.
	Restart func(context.Context) error
	Log     *slog.Logger

	held atomic.Bool
}

// May is nil unless an API server must not start now. It does not block.
func (w *Watch) May(context.Context) error {
	if w.held.Load() {
		return errLeaderless
	}
	return nil
}

// Run blocks until ctx ends.
func (w *Watch) Run(ctx context.Context) {
	for pause.For(ctx, lookEvery) {
		switch w.judge(ctx) {
		case behind:
			w.Log.InfoContext(ctx, "etcd is back: the API server starts anew, which is sooner than it would catch up")
			w.restart(ctx)
		case useless:
			w.hold(ctx)
		case fit:
		}
	}
}

func (w *Watch) restart(ctx context.Context) {
	if err := w.Restart(ctx); err != nil {
		w.Log.WarnContext(ctx, "the API server is left as it is", "error", err)
	}
}

// hold ends the API server, and blocks until the next one may start or ctx ends.
func (w *Watch) hold(ctx context.Context) {
	w.Log.WarnContext(ctx, "the API server is stopped until its etcd has a leader: it serves nobody, and has its clients pause for longer and longer")
	w.held.Store(true)
	w.restart(ctx)
	for pause.For(ctx, lookSooner) {
		if _, led := w.look(ctx); led {
			w.Log.InfoContext(ctx, "etcd has a leader: the API server may start")
			w.held.Store(false)
			return
		}
	}
}

// verdict is what an outage has made of an API server.
type verdict int

const (
	fit     verdict = iota // or it runs no more
	behind                 // etcd is back
	useless                // etcd is not
)

// judge blocks during an outage, until there is something to do about the API server, or nothing any more.
// Members that are only late count for nothing: a restart would add to their load.
func (w *Watch) judge(ctx context.Context) verdict {
	var leaderless time.Duration // whoever ran: one that starts meanwhile has no caches at all, and may not live long
	server := process{pid: w.Process()}
	if server.pid == 0 {
		return fit
	}
	for {
		begun := time.Now()
		answers, led := w.look(ctx)
		if pid := w.Process(); pid != server.pid {
			server = process{pid: pid}
		}
		was := server.verdict()
		switch {
		case led:
			return was
		case leaderless >= leaderlessFor && server.pid != 0 && !w.Unsure:
			return useless
		case !pause.For(ctx, lookSooner):
			return fit
		}
		switch took := min(time.Since(begun), longestLook); {
		case answers:
			leaderless, server.leaderless = leaderless+took, server.leaderless+took
		case w.Etcd.Unreachable():
			server.unreachable += took
		}
		if server.verdict() != was {
			w.Log.WarnContext(ctx, "etcd is out for long: the API server will start anew when it is back",
				"unreachable", server.unreachable.Round(time.Second), "leaderless", server.leaderless.Round(time.Second))
		}
	}
}

// process is an API server, and how much of an outage it has had.
type process struct {
	pid                     int // 0: there is none
	unreachable, leaderless time.Duration
}

// verdict is for the case that etcd is back now.
func (p process) verdict() verdict {
	if p.pid != 0 && (p.unreachable >= unreachableFor || p.unreachable+p.leaderless >= leaderlessFor) {
		return behind
	}
	return fit
}

// look tells whether any member answers, and whether any knows of a leader.
func (w *Watch) look(ctx context.Context) (answers, led bool) {
	for _, s := range w.Etcd.Statuses(ctx) {
		answers, led = answers || s.Error == "", led || s.Leader != ""
	}
	return answers, led
}
