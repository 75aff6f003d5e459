package membership

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/pki"
)

func testDisk(t *testing.T) Disk {
	t.Helper()
	spec, err := cluster.New("demo", 1, 0)
	must(t, err)
	return Disk{
		Spec: spec, Name: "cp1", Initial: component.Founders(spec), Joining: true,
		Files: []pki.File{{Path: "pki/ca.key", Data: []byte("secret"), Mode: 0o600}, {Path: "pki/ca.crt", Data: []byte("public"), Mode: 0o644}},
	}
}

func TestDisk(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "kuorum")
	if _, err := Read(dir); !errors.Is(err, ErrNoNode) {
		t.Fatalf("nothing is there: %v", err)
	}
	want := testDisk(t)
	for range 2 { // it may be run again
		must(t, want.Write(dir))
	}
	got, err := Read(dir)
	if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(Disk{}, "Files")); err != nil || diff != "" {
		t.Fatalf("%v\n%s", err, diff)
	}
	if info, err := os.Stat(filepath.Join(dir, "pki/ca.key")); err != nil || info.Mode() != 0o600 {
		t.Errorf("a secret is kept as %v, %v", info, err)
	}
	for range 2 {
		must(t, Joined(dir))
	}
	if got, err = Read(dir); err != nil || got.Joining {
		t.Errorf("it still joins: %v, %v", got.Joining, err)
	}
	for _, name := range []string{specFile, initialFile} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("{"), 0o600))
		if _, err := Read(dir); err == nil || errors.Is(err, ErrNoNode) {
			t.Errorf("a damaged %s must not count as no node: %v", name, err)
		}
		must(t, want.Write(dir))
		must(t, os.Remove(filepath.Join(dir, name)))
		if _, err := Read(dir); err == nil || errors.Is(err, ErrNoNode) {
			t.Errorf("without %s: %v", name, err)
		}
		must(t, want.Write(dir))
	}
}

// TestInterruptedWrite fails at each file in turn: the machine is no node until
// all are there, since the name comes last.
func TestInterruptedWrite(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"pki/ca.key", "pki/ca.crt", initialFile, specFile, joiningFile, nameFile} {
		dir := t.TempDir()
		blocker := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Join(blocker, "x"), 0o755)) // nothing can be renamed to it
		d := testDisk(t)
		if err := d.Write(dir); err == nil {
			t.Fatalf("%s was written over a directory", name)
		}
		if name != nameFile {
			if _, err := Read(dir); !errors.Is(err, ErrNoNode) {
				t.Errorf("stopped at %s it is a node: %v", name, err)
			}
		}
		must(t, os.RemoveAll(blocker))
		must(t, d.Write(dir))
		if _, err := Read(dir); err != nil {
			t.Errorf("stopped at %s, then written: %v", name, err)
		}
	}
}

// TestSetAside: what cannot be copied from a disk of its own stays there, out of etcd's way, until more is put aside.
func TestSetAside(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, content := range []string{"first", "second"} {
		must(t, os.MkdirAll(filepath.Join(dir, "member"), 0o700))
		must(t, os.WriteFile(filepath.Join(dir, "member/db"), []byte(content), 0o600))
		for range 2 { // an interrupted start over is completed
			must(t, setAside(dir, ""))
		}
		if got, err := os.ReadFile(filepath.Join(dir, ".left/member/db")); err != nil || string(got) != content {
			t.Errorf("%q, %v", got, err)
		}
		if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
			t.Errorf("beside it there are %v, %v", entries, err)
		}
	}
}

// TestHasNotLeftHalfWay: a join right after it would be refused, and a machine that is switched off keep its keys.
func TestHasNotLeftHalfWay(t *testing.T) {
	t.Parallel()
	for _, left := range []string{"etc/pki/ca.key", "etc/admin.conf", "var/etcd/member"} {
		root := t.TempDir()
		must(t, os.MkdirAll(filepath.Join(root, left), 0o700))
		if HasLeft(filepath.Join(root, "etc"), filepath.Join(root, "var")) {
			t.Errorf("it has left, with %s in its place", left)
		}
	}
}

func TestLeave(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	dir, data := filepath.Join(root, "etc"), filepath.Join(root, "var")
	member := func(where, content string) {
		t.Helper()
		must(t, os.MkdirAll(filepath.Join(data, where), 0o700))
		must(t, os.WriteFile(filepath.Join(data, where, "db"), []byte(content), 0o600))
	}
	reads := func(path, want string) {
		t.Helper()
		if got, err := os.ReadFile(filepath.Join(data, leftDir, path)); err != nil || string(got) != want {
			t.Errorf("%s: %q, %v", path, got, err)
		}
	}
	for _, content := range []string{"first", "second"} { // of two nodes that left
		must(t, testDisk(t).Write(dir))
		member("etcd/member", content)
		member("history", content)
		must(t, os.WriteFile(filepath.Join(data, component.WireGuardKey), []byte(content), 0o600))
		must(t, Leave(dir, data))
		if !HasLeft(dir, data) {
			t.Error("who waits for it is not told")
		}
		reads("etcd/member/db", content)
		reads("history/db", content)
		reads("etc/pki/ca.key", "secret")
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 0 {
		t.Errorf("%s still has %v, %v", dir, entries, err)
	}
	for _, name := range []string{"etcd", "history", component.WireGuardKey} {
		if _, err := os.Stat(filepath.Join(data, name)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is still there: %v", name, err)
		}
	}
	if info, err := os.Stat(filepath.Join(data, leftDir)); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("what was secret may be read: %v, %v", info, err)
	}
	// One that was interrupted as it removed what it had copied goes on.
	must(t, testDisk(t).Write(dir))
	must(t, errors.Join(os.Remove(filepath.Join(dir, nameFile)), os.RemoveAll(filepath.Join(dir, "pki"))))
	must(t, os.WriteFile(filepath.Join(data, leftDir, "etc/pki/ca.key"), []byte("copied"), 0o600))
	must(t, os.Symlink("nowhere", filepath.Join(dir, "link")))
	must(t, Leave(dir, data))
	if where, err := os.Readlink(filepath.Join(data, leftDir, "etc/link")); where != "nowhere" {
		t.Errorf("a link leads to %q, %v", where, err)
	}
	reads("etc/pki/ca.key", "copied")
	// A worker has no etcd; an interrupted leave has no name any more.
	must(t, testDisk(t).Write(dir))
	must(t, os.Remove(filepath.Join(dir, nameFile)))
	must(t, Leave(dir, data))
	if _, err := Read(dir); !errors.Is(err, ErrNoNode) {
		t.Error(err)
	}
	must(t, os.RemoveAll(dir)) // somebody has tidied up by hand
	member("etcd/member", "third")
	must(t, Leave(dir, data))
	reads("etcd/member/db", "third")
}

// TestLeaveIsCompleted by the next agent, and no join comes between: it would keep the keys of a server.
func TestLeaveIsCompleted(t *testing.T) {
	t.Parallel()
	for _, blocked := range []string{"keys", "etcd"} {
		dir, data, own := t.TempDir(), t.TempDir(), t.TempDir()
		must(t, errors.Join(testDisk(t).Write(dir), os.Mkdir(filepath.Join(own, "member"), 0o700)))
		// A pipe cannot be copied, and a link to itself not read.
		obstacles := map[string]string{"keys": filepath.Join(dir, "pki", "pipe"), "etcd": filepath.Join(data, etcdDir)}
		if blocked == "keys" {
			must(t, syscall.Mkfifo(obstacles[blocked], 0o600))
		} else {
			must(t, os.Symlink(etcdDir, obstacles[blocked]))
		}
		if err := Leave(dir, data); err == nil || HasLeft(dir, data) {
			t.Fatalf("%s cannot be put away: %v", blocked, err)
		}
		wants(t, (&Joiner{Dir: dir, Data: data, Servers: []string{"198.18.0.11"}}).checkMachine(t.Context()), cluster.ExitRefused, "has not put its last node away")
		must(t, errors.Join(os.Remove(obstacles[blocked]), os.Rename(own, filepath.Join(data, etcdDir)), Resume(dir, data)))
		_, key := os.Stat(filepath.Join(data, leftDir, "etc/pki/ca.key"))
		_, member := os.Stat(filepath.Join(data, leftDir, "etcd/member"))
		if err := errors.Join(key, member); err != nil || !HasLeft(dir, data) {
			t.Errorf("stopped at %s, it has not left: %v", blocked, err)
		}
	}
}

// TestOneLeaveAtATime: a command beside the agent would remove the copy of what that is about to delete.
func TestOneLeaveAtATime(t *testing.T) {
	t.Parallel()
	dir, data := t.TempDir(), t.TempDir()
	must(t, testDisk(t).Write(dir))
	lock, err := host.LockExclusive(filepath.Join(data, leftLock))
	must(t, err)
	defer lock.Close()
	for _, err := range []error{Leave(dir, data), StartOver(dir, data, component.InitialCluster{})} {
		if _, node := Read(dir); !errors.Is(err, host.ErrLocked) || node != nil {
			t.Errorf("%v, and the node: %v", err, node)
		}
	}
}

// TestJoinWaitsForALeave: the machine is no node from its first step on, and a script joins it again at once.
func TestJoinWaitsForALeave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir, data := t.TempDir(), t.TempDir()
		lock, err := host.LockExclusive(filepath.Join(data, leftLock))
		must(t, errors.Join(err, os.WriteFile(filepath.Join(dir, leavingFile), nil, 0o600)))
		time.AfterFunc(time.Second, func() { _, _ = os.Remove(filepath.Join(dir, leavingFile)), lock.Close() })
		must(t, awaitPutAway(t.Context(), dir, data))
	})
}

// TestKeysOnAnotherDisk leave it, and the link stays for those of the next node.
func TestKeysOnAnotherDisk(t *testing.T) {
	t.Parallel()
	dir, data, other := t.TempDir(), t.TempDir(), t.TempDir()
	must(t, os.Symlink(other, filepath.Join(dir, "pki")))
	must(t, testDisk(t).Write(dir))
	must(t, Leave(dir, data))
	if entries, err := os.ReadDir(other); err != nil || len(entries) != 0 || !isLink(filepath.Join(dir, "pki")) || !HasLeft(dir, data) {
		t.Errorf("the other disk has %v, %v; the node has left: %v", entries, err, HasLeft(dir, data))
	}
	if key, err := os.ReadFile(filepath.Join(data, leftDir, "etc/pki/ca.key")); string(key) != "secret" {
		t.Errorf("put away is %q, %v", key, err)
	}
}

// TestFailedJoinLeavesNoKeys of a server on a machine that may be a worker next; nor does one that had no time to remove them.
func TestFailedJoinLeavesNoKeys(t *testing.T) {
	t.Parallel()
	server, dir := testDisk(t), t.TempDir()
	set, err := pki.NewSet(time.Now())
	must(t, err)
	server.Files, err = set.NodeFiles(server.Spec, server.Spec.Servers()[0], time.Now())
	must(t, err)
	noKeys := func(when string) {
		t.Helper()
		for _, f := range server.Files {
			if _, err := os.Stat(filepath.Join(dir, f.Path)); err == nil {
				t.Errorf("%s %s is there", when, f.Path)
			}
		}
	}
	blocker := filepath.Join(dir, specFile)
	must(t, os.MkdirAll(filepath.Join(blocker, "x"), 0o755))
	if err := server.join(dir); err == nil {
		t.Fatal("a file was written over a directory")
	}
	noKeys("after a failure")

	must(t, errors.Join(os.RemoveAll(blocker), server.Write(dir), os.Remove(filepath.Join(dir, nameFile))))
	worker := server
	worker.Files = nil
	must(t, worker.join(dir))
	noKeys("after a power cut and another join")
}
