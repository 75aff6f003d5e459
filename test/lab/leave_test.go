//go:build lab

package lab_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	components "kuorum/internal/component"
)

// copyTree copies a directory of a machine's disk on the host.
func copyTree(t *testing.T, from, to string) {
	t.Helper()
	if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// guest has a pod run on a node. notReady is for right after the removal of that.
func (l *lab) guest(t *testing.T, node, pod string) (notReady func()) {
	t.Helper()
	l.kubectl(t, "run", pod, "--image="+components.PauseImage, `--overrides={"spec":{"nodeName":"`+node+`"}}`)
	remove := func() { l.kubectl(t, "delete", "pod", pod, "--force", "--ignore-not-found") }
	t.Cleanup(remove)
	l.kubectl(t, "wait", "--for=condition=Ready", "--timeout=30s", "pod/"+pod)
	return func() {
		t.Helper()
		if ready := l.kubectl(t, "get", "pod", pod, "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].status}`); ready != "False" {
			t.Errorf("the pod of a node that was removed is ready: %q", ready)
		}
		remove() // or Kubernetes notes the node's name, and may collect the next guest before it is looked at
	}
}

// TestNodeRemoveAndLeave: a server leaves alive, is not let in with the data of
// its old member, joins again, is removed dead, and puts itself away when it
// comes back.
func TestNodeRemoveAndLeave(t *testing.T) {
	l := threeServersBeside(t)
	three := []string{"cp1", "cp2", "cp3"}
	before := l.shape(t)
	_, end := l.underWrites(t, "leave")
	defer end()
	t.Cleanup(func() { l.run(t, "lab", "remove", "x1") })
	l.run(t, "lab", "add", "x1")
	l.awaitMembers(t, append([]string{"x1"}, three...))
	notReady := l.guest(t, "x1", "guest")
	old := l.disk("x1", "old-etcd")
	copyTree(t, l.disk("x1", "var/lib/kuorum/etcd"), old)

	l.on(t, "x1", "kuorum", "leave")
	notReady()
	if log := l.run(t, "logs", "x1", "agent"); !strings.Contains(log, "have left their Services, and ended") { // the server would mark them too
		t.Errorf("a node that leaves has not shut its pods down itself:\n%s", log)
	}
	l.awaitSpare(t, "x1")
	l.awaitMembers(t, three)
	l.unchanged(t, taken, before)

	t.Run("old data is refused", func(t *testing.T) {
		copyTree(t, old, l.disk("x1", "var/lib/kuorum/etcd"))
		token := l.token(t, "server")
		r := l.tryJoin(t, "x1", token)
		if r.code != 5 || !strings.Contains(r.talk, "this machine has the data of an etcd member") || !strings.Contains(r.talk, "kuorum leave --force") {
			t.Fatalf("a join over old data ends with %d: %s", r.code, r.talk)
		}
		l.unchanged(t, taken, before)
		l.on(t, "x1", "kuorum", "leave", "--force")
		if _, err := os.Stat(l.disk("x1", "var/lib/kuorum/left/etcd/member")); err != nil {
			t.Errorf("the old data was not put away: %v", err)
		}
		l.join(t, "x1", token)
		l.awaitMembers(t, append([]string{"x1"}, three...))
	})
	t.Run("a dead one is removed", func(t *testing.T) {
		notReady := l.guest(t, "x1", "orphan")
		l.run(t, "lab", "stop", "--power", "x1")
		l.run(t, "node", "remove", "x1")
		notReady()
		l.unchanged(t, taken, before)
		eventually(t, left, func() error {
			if r := try(t, "-c", l.name, "status"); !strings.Contains(r.out, "cp1") || strings.Contains(r.out, "x1") {
				return fmt.Errorf("the host takes it for a node still:\n%s%s", r.out, r.talk)
			}
			return nil
		})
		l.run(t, "lab", "start", "x1") // there is nothing to wait for
		l.awaitSpare(t, "x1")
		l.awaitMembers(t, three)
	})
	t.Run("its machine joins again", func(t *testing.T) {
		l.run(t, "lab", "add", "x1")
		l.awaitMembers(t, append([]string{"x1"}, three...))
	})
}

// TestJoinWhileAMemberIsDown: with one of three servers off no server may come
// and none may go, a worker may; then the one that is off comes back with an
// empty disk, under its old name.
func TestJoinWhileAMemberIsDown(t *testing.T) {
	l := threeServersBeside(t)
	three := []string{"cp1", "cp2", "cp3"}
	w, end := l.underWrites(t, "down")
	w.patience = 15 * time.Second // cp3 may have led etcd
	defer end()
	before := l.shape(t)
	l.run(t, "lab", "stop", "--power", "cp3")
	restored := false
	t.Cleanup(func() {
		if !restored {
			l.run(t, "lab", "start", "cp3")
		}
	})
	l.awaitEtcd(t, "degraded")
	r := try(t, "-c", l.name, "lab", "add", "x1")
	if r.code != 5 || !strings.Contains(r.talk, "no server can join while a voter is missing: cp3") {
		t.Errorf("another server is answered with %d: %s%s", r.code, r.out, r.talk)
	}
	const sums = "now: 3 voters, 2 healthy, quorum 2, may lose 0\nafter this: 2 voters, 1 healthy, quorum 2, no quorum"
	for _, args := range [][]string{{"node", "remove", "cp1"}, {"node", "remove", "cp1", "--dry-run"}, {"lab", "remove", "cp1"}} {
		r := try(t, append([]string{"-c", l.name}, args...)...)
		if talk := strings.Join(strings.Fields(r.talk), " "); r.code != 5 || !strings.Contains(talk, strings.Join(strings.Fields(sums), " ")) {
			t.Errorf("%v ends with %d: %s%s", args, r.code, r.out, r.talk)
		}
	}
	if r := l.tryOn(t, "cp1", "kuorum", "leave"); r.code != 5 {
		t.Errorf("leave ends with %d: %s", r.code, r.talk)
	}
	l.unchanged(t, taken, before)
	l.run(t, "lab", "add", "--role", "worker", "w1")
	l.run(t, "lab", "remove", "w1")
	l.unchanged(t, taken, before)

	t.Run("it comes back with an empty disk", func(t *testing.T) {
		for _, path := range []string{"etc/kuorum", "var/lib/kuorum/etcd"} {
			if err := os.RemoveAll(l.disk("cp3", path)); err != nil {
				t.Fatal(err)
			}
		}
		restored = true
		l.run(t, "lab", "start", "--wait=false", "cp3")
		l.join(t, "cp3", l.token(t, "server"))
		l.awaitMembers(t, three)
		l.awaitReady(t)
	})
}
