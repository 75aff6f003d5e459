package host

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// names lists a directory.
func names(t *testing.T, dir string) (list []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		list = append(list, e.Name())
	}
	return list
}

func TestWriteFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "new", "dirs", "file")
	for _, tc := range []struct {
		data string
		mode os.FileMode
	}{{"first", 0o600}, {"second, longer", 0o644}, {"", 0o400}, {"again", 0o755}} {
		if err := WriteFile(path, []byte(tc.data), tc.mode); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if got := content(t, path); got != tc.data || info.Mode() != tc.mode {
			t.Errorf("got %q, %o, want %q, %o", got, info.Mode(), tc.data, tc.mode)
		}
	}
	if got := names(t, filepath.Dir(path)); len(got) != 1 {
		t.Errorf("something was left: %q", got)
	}
}

// TestWriteFileThatFails: what was there stays, and no temporary file does.
func TestWriteFileThatFails(t *testing.T) {
	dir := t.TempDir()
	taken := filepath.Join(dir, "taken")
	if err := WriteFile(filepath.Join(taken, "inner"), []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := WriteFile(taken, []byte("new"), 0o600); err == nil {
		t.Error("a directory was written")
	}
	if got := content(t, filepath.Join(taken, "inner")); got != "old" {
		t.Errorf("the old content is %q", got)
	}
	if err := WriteFile(filepath.Join(taken, "inner", "below"), []byte("new"), 0o600); err == nil || !strings.Contains(err.Error(), "cannot make the directory") {
		t.Errorf("below a file: %v", err)
	}
	if got := names(t, dir); len(got) != 1 {
		t.Errorf("something was left: %q", got)
	}
}

// TestWriteFileOnABadDisk: full at first, then read-only. The disk exists in a
// mount namespace of the helper process alone.
func TestWriteFileOnABadDisk(t *testing.T) { inNamespace(t, "disk", t.TempDir()) }

func TestSysctl(t *testing.T) {
	if err := Sysctl("kernel/no_such_thing", "1"); err == nil || !strings.Contains(err.Error(), "this kernel does not have it") {
		t.Errorf("got %v", err)
	}
	// The value it holds already is not written: this file cannot be.
	release := strings.TrimSpace(content(t, "/proc/sys/kernel/ostype"))
	if err := Sysctl("kernel/ostype", release); err != nil {
		t.Errorf("a setting that holds the value: %v", err)
	}
	if err := Sysctl("kernel/ostype", release+"x"); err == nil {
		t.Error("a read-only setting was set")
	}
}

// TestEnsureFile: what is right is not written again, which a full disk would refuse.
func TestEnsureFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	write := func(text string, mode os.FileMode) os.FileInfo {
		t.Helper()
		if err := EnsureFile(path, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return info
	}
	first := write("a", 0o600)
	if !os.SameFile(first, write("a", 0o600)) {
		t.Error("the same was written again")
	}
	if info := write("a", 0o644); info.Mode() != 0o644 {
		t.Errorf("its mode is %v", info.Mode())
	}
	if write("b", 0o644); string(mustRead(t, path)) != "b" {
		t.Error("it has the old content")
	}
}

func mustRead(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// TestMakeFileReplacesLinks: what is mounted over a link is mounted where that leads to.
func TestMakeFileReplacesLinks(t *testing.T) {
	dir := t.TempDir()
	link, target := filepath.Join(dir, "bin", "link"), filepath.Join(dir, "target")
	if err := errors.Join(os.Mkdir(filepath.Dir(link), 0o755), os.WriteFile(target, []byte("theirs"), 0o644), os.Symlink(target, link)); err != nil {
		t.Fatal(err)
	}
	if err := makeFile(link); err != nil {
		t.Fatal(err)
	}
	info, err := os.Lstat(link)
	if err != nil || !info.Mode().IsRegular() || content(t, target) != "theirs" {
		t.Errorf("the link is %v, %v", info, err)
	}
}

func TestLastLines(t *testing.T) {
	for _, tc := range []struct {
		data  string
		lines int
		want  string
	}{
		{"a\nb\nc\n", -1, "a\nb\nc\n"},
		{"a\nb\nc\n", 0, ""},
		{"a\nb\nc\n", 1, "c\n"},
		{"a\nb\nc\n", 2, "b\nc\n"},
		{"a\nb\nc\n", 3, "a\nb\nc\n"},
		{"a\nb\nc\n", 9, "a\nb\nc\n"},
		{"a\nb\nunfinished", 1, "unfinished"},
		{"a\nb\nunfinished", 2, "b\nunfinished"},
		{"unfinished", 0, ""},
		{"\n\n\n", 2, "\n\n"},
		{"", 3, ""},
	} {
		if got := string(LastLines([]byte(tc.data), tc.lines)); got != tc.want {
			t.Errorf("last %d of %q: got %q, want %q", tc.lines, tc.data, got, tc.want)
		}
	}
}
