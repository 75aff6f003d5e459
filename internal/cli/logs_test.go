package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/lab"
)

// TestTailer follows a log that grows, is rotated and emptied, and one that
// does not exist at first.
func TestTailer(t *testing.T) {
	path := filepath.Join(t.TempDir(), "etcd.log")
	write := func(data string) {
		if err := os.WriteFile(path, []byte(data), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var out bytes.Buffer
	tail := tailer{disk: machineDisk(filepath.Dir(path)), out: &out, places: map[string]place{}}
	step := func(do func(name, path string) error, want string) {
		t.Helper()
		out.Reset()
		if err := do("etcd", filepath.Base(path)); err != nil {
			t.Fatal(err)
		}
		if got := out.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	start := func(name, path string) error { return tail.start(name, path, 1) }
	step(start, "")
	step(tail.grow, "")
	write("one\ntwo\n")
	step(tail.grow, "one\ntwo\n")
	step(tail.grow, "")
	write("one\ntwo\nthree\n")
	step(tail.grow, "three\n")
	older := func(part, data string) {
		if err := os.WriteFile(path+part, []byte(data), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	older(".1", "one\ntwo\nthree\nfour\n")
	write("new\n") // rotated: shorter than what was read
	step(tail.grow, "four\nnew\n")
	older(".2", "zero\n")
	step(func(name, path string) error { return tail.start(name, path, 3) }, "three\nfour\nnew\n")
	step(func(name, path string) error { return tail.start(name, path, -1) }, "zero\none\ntwo\nthree\nfour\nnew\n")
	older(".1", "")
	older(".2", "")
	for date, line := range map[string]string{"2026-01-02T03-04-05.000": "first\n", "2026-01-03T03-04-05.000": "second\n"} {
		if err := os.WriteFile(strings.TrimSuffix(path, ".log")+"-"+date+".log", []byte(line), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	step(func(name, path string) error { return tail.start(name, path, 2) }, "second\nnew\n")
	step(func(name, path string) error { return tail.start(name, path, 3) }, "first\nsecond\nnew\n")
	write("")
	step(tail.grow, "")
	write("a\nb\n")
	step(start, "b\n")
	step(tail.grow, "")
	tail.all = true
	write("a\nb\nlast\nlines")
	step(tail.grow, fmt.Sprintf("%-24s last\n%-24s lines\n", "etcd", "etcd"))
}

// TestTailerAcrossRotations: each line is printed once, whoever empties or renames the log.
func TestTailerAcrossRotations(t *testing.T) {
	type files map[string]string
	for name, steps := range map[string][]files{
		"emptied by hand":         {{"a.log": "1\n", "a.log.1": "long ago\n"}, {"a.log": ""}, {"a.log": "2\n3\n"}},
		"renamed, with a date":    {{"a.log": "1\n"}, {"a-2026.log": "1\n2\n", "a.log": ""}, {"a.log": "3\n"}},
		"as long again by then":   {{"a.log": "1\n"}, {"a.log.1": "1\n2\n", "a.log": "3\n"}},
		"copied, not yet emptied": {{"a.log": "1\n"}, {"a.log.1": "1\n2\n", "a.log": "1\n2\n"}, {"a.log": "3\n"}},
	} {
		var out bytes.Buffer
		dir := t.TempDir()
		tail := tailer{disk: machineDisk(dir), out: &out, places: map[string]place{}}
		read := func(name, path string) error { return tail.start(name, path, 1) }
		for _, step := range steps {
			for file, data := range step {
				if err := os.WriteFile(filepath.Join(dir, file), []byte(data), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if err := read("a", "a.log"); err != nil {
				t.Fatal(err)
			}
			read = tail.grow
		}
		if got := out.String(); got != "1\n2\n3\n" {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestTailerEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		tail := tailer{disk: machineDisk(t.TempDir()), out: &bytes.Buffer{}, places: map[string]place{}}
		if err := tail.follow(ctx, map[string]string{"etcd": "etcd.log"}); err != nil {
			t.Errorf("the end of following is no error: %v", err)
		}
	})
}

// TestPipeAmongLogs, as a pod with a hostPath can make: who opens it waits for ever.
func TestPipeAmongLogs(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.WriteFile(dir+"/etcd.log", []byte("a\n"), 0o600), syscall.Mkfifo(dir+"/etcd.log.1", 0o600)); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	tail := tailer{disk: machineDisk(dir), out: &out, places: map[string]place{}}
	done := make(chan error, 1)
	go func() { done <- errors.Join(tail.start("etcd", "etcd.log", -1), tail.grow("pipe", "etcd.log.1")) }()
	select {
	case err := <-done:
		if err != nil || out.String() != "a\n" {
			t.Errorf("it prints %q, %v", &out, err)
		}
	case <-time.After(10 * time.Second):
		t.Error("it waits")
	}
}

// TestTailerFollowsAMachinesLife: components start one after the other, and a script waits for the end.
func TestTailerFollowsAMachinesLife(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var out bytes.Buffer
		dir, done := t.TempDir(), make(chan error, 2)
		time.AfterFunc(time.Second, func() { done <- host.WriteFile(filepath.Join(dir, lab.LogDir, "etcd.log"), []byte("begun\n"), 0o600) })
		time.AfterFunc(2*time.Second, func() { done <- os.RemoveAll(dir) })
		tail := tailer{disk: machineDisk(dir), out: &out, places: map[string]place{}, all: true}
		if err := errors.Join(tail.follow(ctx, map[string]string{}), ctx.Err(), <-done, <-done); err != nil {
			t.Error(err)
		}
		if got := strings.Join(strings.Fields(out.String()), " "); got != "etcd begun" {
			t.Errorf("got %q", got)
		}
	})
}
