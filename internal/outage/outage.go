// Package outage has an API server start anew when its etcd is back after a long time (ADR 0059).
//
// It has a connection and an informer for each kind of object. Each tries again by itself, after pauses that grow to a minute
// or two, and the API server says that it is ready before all have: requests hang, or are authorized by what was true before.
package outage

import (
	"context"
	"log/slog"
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

// Watch is that of one server.
type Watch struct {
	Etcd Etcd
	// Process is the API server's; 0: there is none.
	Process func() (pid int)
	// Restart ends it, and has another one start.
	Restart func(context.Context) error
	Log     *slog.Logger
}

// Run blocks until ctx ends.
func (w Watch) Run(ctx context.Context) {
	for pause.For(ctx, lookEvery) {
		if !w.outlives(ctx) {
			continue
		}
		w.Log.InfoContext(ctx, "etcd is back: the API server starts anew, which is sooner than it would catch up")
		if err := w.Restart(ctx); err != nil {
			w.Log.WarnContext(ctx, "the API server is left as it is", "error", err)
		}
	}
}

// outlives waits for the end of an outage, if there is one, and tells whether the API server that runs has been in it for long.
// Members that are only late count for nothing: a restart would add to their load.
func (w Watch) outlives(ctx context.Context) (long bool) {
	var unreachable, leaderless time.Duration
	for pid := w.Process(); pid != 0 && pid == w.Process(); {
		begun := time.Now()
		answers, led := w.look(ctx)
		if led {
			return long
		}
		if !pause.For(ctx, lookSooner) {
			return false
		}
		switch took := min(time.Since(begun), longestLook); {
		case answers:
			leaderless += took
		case w.Etcd.Unreachable():
			unreachable += took
		}
		if !long && (unreachable >= unreachableFor || unreachable+leaderless >= leaderlessFor) {
			long = true
			w.Log.WarnContext(ctx, "etcd is out for long: the API server will start anew when it is back",
				"unreachable", unreachable.Round(time.Second), "leaderless", leaderless.Round(time.Second))
		}
	}
	return false
}

// look tells whether any member answers, and whether any knows of a leader.
func (w Watch) look(ctx context.Context) (answers, led bool) {
	for _, s := range w.Etcd.Statuses(ctx) {
		answers, led = answers || s.Error == "", led || s.Leader != ""
	}
	return answers, led
}
