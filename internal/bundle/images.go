package bundle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/host"
)

// Images are those of a bundle, which containerd gets once after each boot.
type Images struct {
	Dir    string // where it is unpacked
	Socket string // containerd's
	Flag   string // for "ctr images import"
	// Note is the file that kubelet waits for. It is empty when they are imported.
	Note string
}

// Import does nothing if it has succeeded before; else it blocks for up to a minute an image. On a full disk it fails, and
// leaves a Note all the same: containerd mostly has them from the boot before, and it is kubelet that makes room.
func (i Images) Import(ctx context.Context) error {
	if note, err := os.ReadFile(i.Note); err == nil && len(note) == 0 {
		return nil
	}
	if _, err := os.Stat(i.Socket); err != nil {
		return err
	}
	archives, err := filepath.Glob(filepath.Join(i.Dir, "images", "*.tar"))
	if err != nil {
		return err
	}
	for _, archive := range archives {
		err := i.importArchive(ctx, archive)
		if errors.Is(err, syscall.ENOSPC) {
			err = errors.Join(err, host.EnsureFile(i.Note, []byte("not yet: the disk is full\n"), 0o644))
		}
		if err != nil {
			return fmt.Errorf("cannot import %s: %w", filepath.Base(archive), err)
		}
	}
	return host.WriteFile(i.Note, nil, 0o644)
}

func (i Images) importArchive(ctx context.Context, archive string) error {
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	ctr := filepath.Join(i.Dir, "bin", "ctr")
	out, err := exec.CommandContext(limited, ctr, "--address", i.Socket, "--namespace", "k8s.io", "images", "import", i.Flag, archive).CombinedOutput()
	switch {
	case err == nil:
		return nil
	case strings.Contains(string(out), syscall.ENOSPC.Error()):
		return syscall.ENOSPC
	}
	return fmt.Errorf("%w: %s", err, bytes.TrimSpace(out))
}
