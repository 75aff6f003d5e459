package lab

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/step"
)

func TestRunning(t *testing.T) {
	s := Store{Root: filepath.Join(t.TempDir(), "root")}
	if _, ok := s.lab("one").Running(); ok {
		t.Error("a lab that does not exist runs")
	}
	if _, err := os.Stat(s.Root); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("asking made something: %v", err)
	}
	_, l := testLab(t)
	held, err := lock(l.path("lab.lock"))
	if err != nil {
		t.Fatal(err)
	}
	for pid, want := range map[string]int{"": 0, "4711": 4711, "damaged": 0} {
		if pid != "" {
			if err := os.WriteFile(l.path("lab.pid"), []byte(pid), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, ok := l.Running(); !ok || got != want && pid != "" {
			t.Errorf("pid %q: got %d, %v", pid, got, ok)
		}
	}
	if err := held.Close(); err != nil {
		t.Fatal(err)
	}
	if _, ok := l.Running(); ok {
		t.Error("a lab whose process ended runs")
	}
}

// TestStrangersLive: a process that has the number of a lab's that ended is not killed.
func TestStrangersLive(t *testing.T) {
	s, l := testLab(t)
	startingLab(t, l)
	stranger := exec.CommandContext(t.Context(), "sleep", "60")
	if err := stranger.Start(); err != nil {
		t.Fatal(err)
	}
	writePID(t, l, stranger)
	soon, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	d := &Down{Store: s, Name: l.Name}
	t.Cleanup(func() { _ = d.Close() })
	if err := d.end(soon); err == nil {
		t.Error("the lab has ended")
	}
	if killed(stranger) {
		t.Error("the stranger was killed")
	}
}

// TestDownOfALabThatStarts: an up that is killed may leave a process that has its lock, and has not
// written its number yet.
func TestDownOfALabThatStarts(t *testing.T) {
	s, l := testLab(t)
	held := startingLab(t, l)
	process := exec.CommandContext(t.Context(), "sh", "-c", "read line", "process", l.Name)
	if _, err := process.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		d := &Down{Store: s, Name: l.Name}
		t.Cleanup(func() { _ = d.Close() })
		ended := make(chan error)
		go func() { ended <- d.end(t.Context()) }()
		synctest.Wait()
		writePID(t, l, process)
		<-time.After(time.Second)
		_ = held.Close()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	if !killed(process) {
		t.Error("the lab's process lives")
	}
}

// TestCallToALabThatStarts: who asks a lab whose process does not listen yet, or no longer, waits for what becomes of it.
func TestCallToALabThatStarts(t *testing.T) {
	call := func(t *testing.T, meanwhile func(l *Lab, held *os.File)) (err error) {
		synctest.Test(t, func(t *testing.T) {
			l := &Lab{Name: "one", dir: t.TempDir()}
			held := startingLab(t, l)
			called := make(chan error)
			go func() {
				conn, err := l.control(t.Context())
				if err == nil {
					err = conn.Close()
				}
				called <- err
			}()
			synctest.Wait()
			meanwhile(l, held)
			err = <-called
		})
		return err
	}
	err := call(t, func(l *Lab, _ *os.File) {
		if ln, err := listenControl(t.Context(), l); err == nil {
			t.Cleanup(func() { _ = ln.Close() })
		}
	})
	if err != nil {
		t.Errorf("it has begun to listen: %v", err)
	}
	for want, meanwhile := range map[string]func(*Lab, *os.File){
		`lab "one" is not running`:  func(_ *Lab, held *os.File) { _ = held.Close() },
		`lab "one" does not answer`: func(*Lab, *os.File) {},
	} {
		err := call(t, meanwhile)
		if problem, ok := errors.AsType[*cluster.Problem](err); !ok || problem.What != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// TestCallWithoutRights: who may not look at the lock cannot tell a lab that is stopped from one that starts, and must not wait.
func TestCallWithoutRights(t *testing.T) {
	const nobody = 65534
	l := &Lab{Name: "one", dir: t.TempDir()}
	if err := errors.Join(os.WriteFile(l.path("lab.lock"), nil, 0), os.Chmod(l.dir, 0o755), os.Chmod(filepath.Dir(l.dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	called := make(chan error)
	go func() {
		runtime.LockOSThread() // for good: this thread alone loses its rights, and ends with the goroutine
		_ = syscall.Setfsuid(nobody)
		_, err := l.control(t.Context())
		called <- err
	}()
	if err := <-called; !errors.Is(err, fs.ErrPermission) {
		t.Errorf("got %v", err)
	}
}

// startingLab takes the lock that a lab's process is born with.
func startingLab(t *testing.T, l *Lab) *os.File {
	t.Helper()
	held, err := lock(l.path("lab.lock"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = held.Close() })
	return held
}

func writePID(t *testing.T, l *Lab, process *exec.Cmd) {
	t.Helper()
	if err := os.WriteFile(l.path("lab.pid"), []byte(strconv.Itoa(process.Process.Pid)), 0o600); err != nil {
		t.Fatal(err)
	}
}

// killed ends a process, and tells whether somebody had killed it before.
func killed(process *exec.Cmd) bool {
	_ = process.Process.Signal(syscall.SIGTERM)
	_ = process.Wait()
	end, ok := process.ProcessState.Sys().(syscall.WaitStatus)
	return ok && end.Signal() == syscall.SIGKILL
}

// TestLooksAreNoHolders: commands that ask whether a lab runs do not take each other for it, and keep no up from starting it.
func TestLooksAreNoHolders(t *testing.T) {
	s, l := testLab(t)
	for _, path := range []string{l.path("lab.lock"), l.dir + verbLock} {
		looking, err := os.Create(path) // one who has lost his processor in the middle of a look
		if err != nil {
			t.Fatal(err)
		}
		if err := syscall.Flock(int(looking.Fd()), syscall.LOCK_SH); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(l.gone(), s.Busy(l.Name)); err != nil {
			t.Error(err)
		}
		synctest.Test(t, func(t *testing.T) {
			time.AfterFunc(110*time.Millisecond, func() { _ = errors.Join(os.Remove(path), looking.Close()) }) // as a down ends
			held, err := lock(path)
			if err != nil {
				t.Fatal(err)
			}
			defer held.Close()
			if errors.Join(l.gone(), s.Busy(l.Name)) == nil {
				t.Error("nobody seems to hold", path)
			}
		})
	}
}

// TestWaitsEndWithTheLab: when its process has died nothing will come, and the wait keeps down out.
func TestWaitsEndWithTheLab(t *testing.T) {
	s, l := testLab(t)
	waits := []step.Step{{Name: "wait for a machine", Do: func(ctx context.Context) error { return l.WaitReady(ctx, "cp1") }}}
	all := (&Up{Store: s, Spec: l.Spec, Wait: true, lab: l}).Steps()
	for _, wait := range append(waits, all[len(all)-3:]...) {
		held, err := lock(l.path("lab.lock"))
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(50*time.Millisecond, func() { _ = held.Close() })
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		err = wait.Do(ctx)
		if p, ok := errors.AsType[*cluster.Problem](err); !ok || p.Log != l.path("lab.log") || ctx.Err() != nil {
			t.Errorf("%s: %v", wait.Name, err)
		}
		cancel()
	}
}
