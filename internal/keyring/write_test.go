package keyring

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"kuorum/internal/host"
	"kuorum/internal/pki"
)

// TestWriteKeepsAnUnfinishedOne: were its list replaced, a new key would stay beside its old certificate.
func TestWriteKeepsAnUnfinishedOne(t *testing.T) {
	dir := t.TempDir()
	file := func(path string) pki.File { return pki.File{Path: path, Data: []byte(path), Mode: 0o600} }
	if write(dir, []pki.File{file("a.key"), file("a.crt")}, cutAfter(2)) == nil {
		t.Fatal("it was not interrupted")
	}
	if Write(dir, []pki.File{file("sa.pub")}) == nil {
		t.Error("another is written before it is finished")
	}
	_, err := Finish(dir)
	must(t, err)
	_, err = os.Stat(filepath.Join(dir, "a.crt"))
	must(t, err)
	must(t, Write(dir, []pki.File{file("sa.pub")}))
}

// TestFilesBehindLinks: a node that finds none renews them without end.
func TestFilesBehindLinks(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "kuorum")
	must(t, os.Symlink(t.TempDir(), dir))
	must(t, os.Symlink(t.TempDir(), filepath.Join(dir, "pki")))
	must(t, Write(dir, []pki.File{{Path: "a.conf", Data: []byte("a"), Mode: 0o600}, {Path: "pki/b.key", Data: []byte("b"), Mode: 0o600}}))
	if files, err := Files(dir); err != nil || string(files["a.conf"])+string(files["pki/b.key"]) != "ab" {
		t.Errorf("the files are %q: %v", files, err)
	}
	if keys, err := readAll(filepath.Join(dir, "pki")); err != nil || string(keys["b.key"]) != "b" {
		t.Errorf("the keys are %q: %v", keys, err)
	}
}

// TestFullDiskKeepsPairs: wherever a Write is stopped, a node that starts with no room finds the key of its certificate.
func TestFullDiskKeepsPairs(t *testing.T) {
	pair := func(age string) []pki.File {
		return []pki.File{{Path: "a.key", Data: []byte(age), Mode: 0o600}, {Path: "a.crt", Data: []byte(age), Mode: 0o644}}
	}
	full := realDisk()
	full.put = func(path string, data []byte, mode fs.FileMode) error {
		if host.FileIs(path, data, mode) {
			return nil
		}
		return syscall.ENOSPC
	}
	for steps, want := range []string{"old", "old", "old", "new", "new", "new"} {
		dir := t.TempDir()
		must(t, Write(dir, pair("old")))
		stopped := write(dir, pair("new"), cutAfter(steps))
		_, unfinished := finish(dir, full)
		files, err := readAll(dir)
		must(t, err)
		if delete(files, pendingFile); len(files) != 2 || string(files["a.key"]) != want || string(files["a.crt"]) != want {
			t.Errorf("after %d steps (%v; then %v) the files are %q, want both %s", steps, stopped, unfinished, files, want)
		}
	}
}

// TestNoKeysAreLeftBehind by a power cut in the middle of a file. What others write at that moment is theirs.
func TestNoKeysAreLeftBehind(t *testing.T) {
	dir := t.TempDir()
	if write(dir, []pki.File{{Path: "a.key", Data: []byte("a"), Mode: 0o600}}, cutAfter(1)) == nil {
		t.Fatal("it was not interrupted")
	}
	stays := map[string]bool{".tmp-pending.json-1": false, ".tmp-a.key.staged-2": false, ".tmp-cluster.yaml-3": true}
	for name := range stays {
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	_, err := Finish(dir)
	must(t, err)
	for name, want := range stays {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != want {
			t.Errorf("%s is there: %t", name, !want)
		}
	}
}
