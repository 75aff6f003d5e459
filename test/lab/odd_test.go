//go:build lab

package lab_test

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestOddOrders does ordinary things in an order that nobody plans.
func TestOddOrders(t *testing.T) {
	const inOrder = 90 * time.Second // the power of a machine that does not shut down is cut after 150 s and more
	besideShared(t)
	l := &lab{name: "odd"}
	t.Cleanup(func() { try(t, "down", "odd") }) // it is gone already if all is well
	kuorum(t, "up", "odd", "--servers", "1")
	stop := []string{"lab", "stop", "--force-quorum-loss", "cp1"}
	t.Run("^C ends what a console runs", l.interruptedConsole)
	t.Run("a machine whose agent stands still shuts down", func(t *testing.T) {
		l.fault(t, "pause", "cp1/agent")
		begin := time.Now()
		l.run(t, stop...)
		if took := time.Since(begin); took > inOrder {
			t.Errorf("it took %v: its power was cut", took)
		}
		l.run(t, "lab", "start", "cp1")
	})
	t.Run("start after a stop that nobody waited for", func(t *testing.T) {
		killAfter(t, 300*time.Millisecond, syscall.SIGINT, append([]string{"-c", "odd"}, stop...)...)
		l.run(t, "lab", "start", "cp1")
		l.awaitReady(t)
	})
	t.Run("a machine with a paused container shuts down", func(t *testing.T) {
		l.kubectl(t, "run", "still", "--image=registry.k8s.io/pause:3.10.2", `--overrides={"spec":{"terminationGracePeriodSeconds":1}}`)
		l.kubectl(t, "wait", "--for=condition=Ready", "pod/still", "--timeout=60s")
		id := l.kubectl(t, "get", "pod", "still", "-o", "jsonpath={.status.containerStatuses[0].containerID}")
		l.on(t, "cp1", "kuorum", "ctr", "-n", "k8s.io", "tasks", "pause", strings.TrimPrefix(id, "containerd://"))
		begin := time.Now()
		l.run(t, stop...)
		if took := time.Since(begin); took > inOrder {
			t.Errorf("it took %v: its power was cut", took)
		}
		l.run(t, "lab", "start", "cp1")
		l.awaitReady(t)
	})
	t.Run("up after the lab process died beside a paused machine", func(t *testing.T) {
		l.fault(t, "pause", "cp1")
		text, err := os.ReadFile(filepath.Join(tests.dir, "labs", "odd", "lab.pid"))
		if err != nil {
			t.Fatal(err)
		}
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		// It counts as running until the kernel has closed its files.
		if out, err := exec.CommandContext(t.Context(), "flock", "--timeout=30", filepath.Join(tests.dir, "labs", "odd", "lab.lock"), "true").CombinedOutput(); err != nil {
			t.Fatalf("it does not end: %v %s", err, out)
		}
		kuorum(t, "up", "odd")
		l.awaitReady(t)
	})
	t.Run("down beside a paused machine", func(t *testing.T) {
		l.fault(t, "pause", "cp1")
		kuorum(t, "down", "odd")
		if r := try(t, "status", "-c", "odd"); !strings.Contains(r.talk, `there is no lab "odd"`) {
			t.Errorf("code %d: %s%s", r.code, r.out, r.talk)
		}
	})
}

func (l *lab) interruptedConsole(t *testing.T) {
	cmd := tests.command("-c", l.name, "lab", "console", "cp1", "--", "sh", "-c", "echo begun; exec sleep 60")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as a shell does: ^C is for all of it
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil || time.Since(begin) > 30*time.Second {
		t.Errorf("it ended after %v: %v", time.Since(begin), err)
	}
}
