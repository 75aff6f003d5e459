package supervise

import (
	"context"
	"syscall"
	"time"

	"kuorum/internal/pause"
)

// A process that hangs is gone after 24 to 35 s: before Kubernetes takes its node for dead, as a rule (ADR 0072).
const (
	livenessPeriod   = 10 * time.Second
	livenessTimeout  = 8 * time.Second
	livenessFailures = 3
	stacksPatience   = time.Second // between SIGABRT and SIGKILL
)

// watchLiveness ends a child that has left its probe unanswered several times in a row. It returns then, or when ctx is done.
func (s *Supervisor) watchLiveness(ctx context.Context, u *unit, c *child) {
	if !u.Liveness {
		return
	}
	for failures := 0; failures < livenessFailures; {
		if failures == 0 && !pause.For(ctx, livenessPeriod) {
			return
		}
		if failures++; !u.silent(ctx) || s.system.starved(c.pid) {
			failures = 0
		}
	}
	s.log.Error("component hangs, ending it", "component", u.Name, "pid", c.pid, "silent", livenessFailures*livenessTimeout)
	err := send(c, syscall.SIGABRT) // a program of Go writes into its log where it stands
	if pause.For(ctx, stacksPatience) {
		err = send(c, syscall.SIGKILL)
	}
	if err != nil {
		s.log.Error("component cannot be killed", "component", u.Name, "error", err)
	}
}

// silent tells whether a probe has failed by its timeout. One that ends much later says nothing of the
// process: we have stood still ourselves, or had no processor.
func (u *unit) silent(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, livenessTimeout)
	defer cancel()
	deadline, _ := limited.Deadline()
	return u.Ready(limited) != nil && ctx.Err() == nil && time.Since(deadline).Abs() < time.Second
}
