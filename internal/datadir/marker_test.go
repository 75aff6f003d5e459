package datadir

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
)

func guardIn(dir string) *Guard {
	return &Guard{Mark: filepath.Join(dir, "mark"), Accept: filepath.Join(dir, "accept"), Began: filepath.Join(dir, "began"), Log: slog.New(slog.DiscardHandler)}
}

// TestMarker: what is noted is what is on the disk for certain, in the file always and
// in etcd when there is a quorum; the owner's word about older data ends with that.
func TestMarker(t *testing.T) {
	t.Parallel()
	noQuorum := errors.New("no quorum")
	var process int
	var status cluster.EtcdStatus
	var telling error
	var told []uint64
	m := Marker{
		Guard: guardIn(t.TempDir()), Patience: time.Minute,
		Look: func(context.Context) (int, cluster.EtcdStatus) { return process, status },
		Tell: func(_ context.Context, m Mark) error {
			if telling == nil {
				told = append(told, m.Index)
			}
			return telling
		},
	}
	if err := os.WriteFile(m.Guard.Accept, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for i, step := range []struct {
		process  int
		index    uint64
		member   string
		silent   bool
		telling  error
		file     uint64 // in the file afterwards
		told     int    // how often etcd was told until then
		accepted bool   // the owner's word still counts
	}{
		{process: 6, index: 200, accepted: true},
		{process: 6, index: 210, telling: noQuorum, file: 200, accepted: true},
		{process: 7, index: 10, file: 200, accepted: true}, // restored
		{process: 7, index: 10, file: 200, accepted: true},
		{process: 7, index: 12, telling: noQuorum, file: 10, accepted: true},
		{process: 7, index: 12, file: 10, told: 1},
		{process: 7, index: 12, file: 10, told: 1},
		{process: 7, silent: true, file: 10, told: 1},
		{process: 0, index: 99, file: 10, told: 1}, // it was another one meanwhile
		{process: 7, index: 15, file: 12, told: 2},
		{process: 8, index: 16, file: 12, told: 2},
		{process: 8, index: 17, file: 16, told: 3},
		{process: 9, index: 4, member: "a2", file: 16, told: 3}, // rebuilt
		{process: 9, index: 5, member: "a2", file: 4, told: 4},
	} {
		process, telling = step.process, step.telling
		status = cluster.EtcdStatus{ID: "a1", Cluster: "c1", RaftIndex: step.index}
		if step.member != "" {
			status.ID = step.member
		}
		if step.silent {
			status = cluster.EtcdStatus{Error: "refused"}
		}
		if err := m.turn(t.Context()); !errors.Is(err, step.telling) {
			t.Errorf("turn %d: %v", i, err)
		}
		mark, err := ReadMark(m.Guard.Mark)
		if err != nil {
			t.Fatal(err)
		}
		_, err = os.Stat(m.Guard.Accept)
		if mark.Index != step.file || len(told) != step.told || (err == nil) != step.accepted {
			t.Errorf("turn %d: in the file is %+v, told was %v, accepted: %v; want %+v", i, mark, told, err, step)
		}
	}
	if _, err := os.Stat(m.Guard.Began); err != nil {
		t.Errorf("nobody knows that it has run: %v", err)
	}
	mark, err := ReadMark(m.Guard.Mark)
	if err != nil || mark.Cluster != "c1" || mark.Member != "a2" || time.Since(mark.At).Abs() > time.Hour {
		t.Errorf("at last it is %+v, %v", mark, err)
	}
	if diff := cmp.Diff([]uint64{10, 12, 16, 4}, told); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestFirstMarkComesSoon, though the member starts after its agent; later ones come twice a minute.
func TestFirstMarkComesSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		var told []time.Duration
		m := Marker{
			Guard: guardIn(t.TempDir()), Patience: time.Second,
			Look: func(context.Context) (int, cluster.EtcdStatus) {
				if time.Since(begun) < time.Second {
					return 0, cluster.EtcdStatus{Error: "refused"}
				}
				return 7, cluster.EtcdStatus{ID: "a1", Cluster: "c1", RaftIndex: uint64(time.Since(begun).Seconds())}
			},
			Tell: func(context.Context, Mark) error {
				told = append(told, time.Since(begun))
				return nil
			},
		}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
		defer cancel()
		m.Run(ctx)
		if n := len(told); n < 2 || told[0] > 10*time.Second || told[n-1]-told[n-2] != 30*time.Second {
			t.Errorf("marks came after %v", told)
		}
	})
}
