package supervise

import (
	"context"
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
	if u.HangsAfter == 0 {
		return
	}
	for silence := time.Duration(0); silence < u.HangsAfter; {
		if silence == 0 && !pause.For(ctx, livenessPeriod) {
			return
		}
		if silence += livenessTimeout; !u.silent(ctx) || s.system.starved(c.pid) {
			silence = 0
		}
	}
	s.log.Error("component hangs, ending it", "component", u.Name, "pid", c.pid, "silent", u.HangsAfter)
	if err := s.abort(ctx, u, c); err != nil {
		s.log.Error("component cannot be killed", "component", u.Name, "error", err)
	}
}

// abort first lets a program of Go write into its log where it stands. Not one that forks: it would end, and leave its children.
func (s *Supervisor) abort(ctx context.Context, u *unit, c *child) error {
	if !u.Forks {
		if err := send(c, syscall.SIGABRT); !pause.For(ctx, stacksPatience) {
			return err
		}
	}
	return s.kill(c, &u.Process)
}

// silent tells whether a probe has failed by its timeout. One that ends much later says nothing of the
// process: we have stood still ourselves, or had no processor.
func (u *unit) silent(ctx context.Context) bool {
	probe := u.Live
	if probe == nil {
		probe = u.Ready
	}
	limited, cancel := context.WithTimeout(ctx, livenessTimeout)
	defer cancel()
	deadline, _ := limited.Deadline()
	return probe(limited) != nil && ctx.Err() == nil && time.Since(deadline).Abs() < time.Second
}
