package supervise

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"kuorum/internal/pause"
)

const (
	livenessPeriod  = 10 * time.Second
	livenessTimeout = 8 * time.Second
	stacksPatience  = time.Second // between SIGABRT and SIGKILL
)

// watchLiveness ends a child that has left its probe unanswered for its HangsAfter. It returns then, or when ctx is done.
func (s *Supervisor) watchLiveness(ctx context.Context, u *unit, c *child) {
	probe := u.Live
	if probe == nil {
		probe = u.Ready
	}
	if u.HangsAfter == 0 || !awaitHang(ctx, probe, u.HangsAfter, func() bool { return s.system.starved(c.pid) }) {
		return
	}
	s.log.Error("component hangs, ending it", "component", u.Name, "pid", c.pid, "silent", u.HangsAfter)
	var err error
	if u.Forks { // at SIGABRT it would end, and leave its children
		err = s.kill(c, &u.Process)
	} else {
		err = abort(ctx, c.Signal)
	}
	if err != nil {
		s.log.Error("component cannot be killed", "component", u.Name, "error", err)
	}
}

// awaitHang blocks until probe has been silent for that long, of a process that was not starved. It is false when ctx is done first.
func awaitHang(ctx context.Context, probe func(context.Context) error, after time.Duration, starved func() bool) bool {
	for silence := time.Duration(0); silence < after; {
		if silence == 0 && !pause.For(ctx, livenessPeriod) {
			return false
		}
		if silence += livenessTimeout; !silent(ctx, probe) || starved() {
			silence = 0
		}
	}
	return true
}

// silent tells whether a probe has failed by its timeout. One that ends much later says nothing of the
// process: we have stood still ourselves, or had no processor.
func silent(ctx context.Context, probe func(context.Context) error) bool {
	limited, cancel := context.WithTimeout(ctx, livenessTimeout)
	defer cancel()
	deadline, _ := limited.Deadline()
	return probe(limited) != nil && ctx.Err() == nil && time.Since(deadline).Abs() < time.Second
}

// abort kills a process, but first lets a program of Go write into its log where it stands. That it has ended already is no error.
func abort(ctx context.Context, signal func(syscall.Signal) error) error {
	err := signal(syscall.SIGABRT)
	if pause.For(ctx, stacksPatience) {
		err = signal(syscall.SIGKILL)
	}
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}
