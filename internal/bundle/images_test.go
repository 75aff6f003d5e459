package bundle

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"kuorum/internal/host"
)

func TestKubeletDoesNotWaitForRoom(t *testing.T) {
	dir := t.TempDir()
	images := Images{Dir: dir, Socket: dir, Note: filepath.Join(dir, "note")}
	const full = "echo ctr: failed to ingest: write startedat.tmp: no space left on device >&2; exit 1"
	for n, step := range []struct {
		ctr           string
		done, kubelet bool
	}{{"exit 1", false, false}, {full, false, true}, {full, false, true}, {"exit 0", true, true}, {"exit 1", true, true}} {
		err := errors.Join(host.WriteFile(filepath.Join(dir, "images", "pause.tar"), nil, 0o600), host.WriteFile(filepath.Join(dir, "bin", "ctr"), []byte("#!/bin/sh\n"+step.ctr), 0o700))
		if err != nil {
			t.Fatal(err)
		}
		err = images.Import(t.Context())
		if _, waits := os.Stat(images.Note); (err == nil) != step.done || (waits == nil) != step.kubelet {
			t.Errorf("step %d, %+v: %v; the note: %v", n, step, err, waits)
		}
	}
}
