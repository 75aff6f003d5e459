package host

import (
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestHeld(t *testing.T) {
	for script, state := range map[string]byte{"while :; do :; done": 'R', "exec sleep 1000": 'S'} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		when := func(signal syscall.Signal, state byte) (time.Duration, bool) {
			t.Helper()
			_ = cmd.Process.Signal(signal)
			for end := time.Now().Add(time.Minute); time.Now().Before(end); <-time.After(time.Millisecond) {
				before, _ := readStat(cmd.Process.Pid)
				used, held := Held(cmd.Process.Pid)
				if after, _ := readStat(cmd.Process.Pid); before.state == state && after.state == state {
					return used, held
				}
			}
			t.Fatalf("%s: its state is never %c", script, state)
			return 0, false
		}
		first, held := when(syscall.SIGSTOP, 'T')
		if !held {
			t.Errorf("%s: it is stopped, and not held", script)
		}
		if _, held := when(syscall.SIGCONT, state); held {
			t.Errorf("%s: it goes on, and is held", script)
		}
		if second, _ := when(syscall.SIGSTOP, 'T'); state == 'S' && second <= first {
			t.Errorf("%s: it has used %v, and %v when it has run again", script, first, second)
		}
		_, _ = cmd.Process.Kill(), cmd.Wait()
		if _, held := Held(cmd.Process.Pid); held {
			t.Errorf("%s: it has gone, and is held", script)
		}
	}
}

func TestStarvedOfDescriptors(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "kill -STOP $$")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	pid := cmd.Process.Pid
	if err := unix.Waitid(unix.P_PID, pid, new(unix.Siginfo), unix.WSTOPPED, nil); err != nil || Starved(pid) {
		t.Errorf("one that stands still is starved, or: %v", err)
	}
	if err := unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: 3}, nil); err != nil || !Starved(pid) {
		t.Errorf("one that can open nothing more is not, or: %v", err)
	}
}
