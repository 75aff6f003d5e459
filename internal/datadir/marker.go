package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/pause"
)

const (
	// A mark takes two looks, and a copy that was made while the machine was off passes for new until there is one. So the
	// first pauses are short, and each is a quarter longer than the one before.
	firstPause   = 3 * time.Second
	longestPause = 30 * time.Second
)

// Marker notes how far a member is: in the files by which its Guard judges, and in etcd for the case that the
// machine's whole disk is put back.
type Marker struct {
	Guard *Guard
	// Look is what the member says, and the process that has said so; 0 if that is not known.
	Look func(context.Context) (process int, status cluster.EtcdStatus)
	// Tell writes a mark to etcd.
	Tell     func(context.Context, Mark) error
	Patience time.Duration // with both together

	saved saved
	mark  Mark // the last one
	told  bool
}

// Run blocks until ctx ends.
func (m *Marker) Run(ctx context.Context) {
	for rest := firstPause; ; rest = min(rest+rest/4, longestPause) {
		if err := m.turn(ctx); err != nil {
			m.Guard.Log.DebugContext(ctx, "cannot note how far etcd is", "error", err)
		}
		if !pause.For(ctx, rest) {
			return
		}
	}
}

// turn looks once. Without a quorum nobody can be told; the next turn tries again.
func (m *Marker) turn(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.Patience)
	defer cancel()
	process, s := m.Look(ctx)
	if process == 0 || s.Error != "" {
		return nil
	}
	if _, err := os.Stat(m.Guard.Began); errors.Is(err, fs.ErrNotExist) {
		if err := host.WriteFile(m.Guard.Began, nil, 0o644); err != nil {
			return err
		}
	}
	if process != m.saved.process {
		m.mark = Mark{} // this one may run on older data that its owner has accepted
	}
	if index, ok := m.saved.see(process, s.RaftIndex); ok {
		m.mark, m.told = Mark{Cluster: s.Cluster, Member: s.ID, Index: index, At: time.Now().UTC().Truncate(time.Second)}, false
	}
	if m.mark.Member != s.ID || m.told {
		return nil
	}
	if err := errors.Join(WriteMark(m.Guard.Mark, m.mark), m.Tell(ctx, m.mark)); err != nil {
		return err
	}
	m.told = true
	if err := os.Remove(m.Guard.Accept); err != nil && !errors.Is(err, fs.ErrNotExist) { // the marks are of the data that runs
		return fmt.Errorf("cannot remove %s: %w", m.Guard.Accept, err)
	}
	return nil
}

// saved tells which entries a member that runs has on its disk for certain.
//
// What it calls committed need not be there yet: etcd tells of it when raft hands it
// over, and writes the entries of that same batch after that. It takes the next
// batch only when it has written this one. So once the committed index has moved
// on, all up to the earlier one was written, and flushed, since etcd flushes
// whenever it writes entries or a snapshot. That holds within the life of one
// process: what the next one calls committed may have come in a single batch. Committed
// entries are never replaced, so that no later log is rightly shorter.
type saved struct {
	process int
	last    uint64
}

// see notes the committed index of the member, as its process (a PID) told it, and
// returns the index up to which it has saved everything; false: nothing new is known.
func (s *saved) see(process int, committed uint64) (uint64, bool) {
	before := *s
	*s = saved{process: process, last: committed}
	if before.process != process || before.last == 0 || committed <= before.last {
		return 0, false
	}
	return before.last, true
}
