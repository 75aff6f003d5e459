// Package ballast keeps room on a node's disk for the day when that is full. kubelet removes the files of a pod that it evicts
// once containerd has written down that the pod has ended, and that takes a free block (ADR 0068).
package ballast

import (
	"context"
	"log/slog"
	"os"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/pause"
)

// Sizes in bytes.
const (
	whole = 64 << 20
	// slice is given up at a look. All at once would go to whoever has filled the disk, before kubelet has killed that, or to
	// an etcd that starts. So it lasts for four minutes.
	slice = 512 << 10
	// ample must be free for the ballast to grow: far more than kubelet evicts pods at.
	ample = 1 << 30
)

const lookEvery = 2 * time.Second

// File is a ballast. It has no content, and anybody may remove it.
type File struct {
	Path string // in a directory that exists
	Log  *slog.Logger
}

// Run makes the file while its disk has room, and shrinks it while that has none. It blocks until ctx ends, and leaves the file.
// What fails is logged once, and tried again.
func (f File) Run(ctx context.Context) {
	for failed := false; ; {
		err := f.look()
		if err != nil && !failed {
			f.Log.Warn("on a full disk kubelet may not be able to evict pods", "error", err)
		}
		failed = err != nil
		if !pause.For(ctx, lookEvery) {
			return
		}
	}
}

func (f File) look() error {
	has := host.Allocated(f.Path)
	free, _, err := host.Space(host.Existing(f.Path))
	if err != nil {
		return err
	}
	switch want := size(has, free); {
	case want > has:
		return host.Allocate(f.Path, want)
	case want < has:
		err := os.Truncate(f.Path, want) // first: the log is on that disk
		f.Log.Warn("the disk is full: giving up some ballast", "file", f.Path, "left", want)
		return err
	}
	return nil
}

// size is what becomes of a ballast that has so many bytes when so many are free.
func size(has, free int64) int64 {
	switch {
	case free >= ample:
		return max(has, whole)
	case free < slice/2:
		return max(has-slice, 0)
	}
	return has
}
