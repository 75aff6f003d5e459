package supervise

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/host"
)

const (
	// steadyAfter is how long a process must stay up for its earlier failures
	// to be forgotten.
	steadyAfter  = 30 * time.Second
	firstBackoff = 250 * time.Millisecond
	maxBackoff   = 10 * time.Second
)

// Backoff is the pause before the next start after so many failures in a row:
// none after the first, so that a process that was killed is back at once,
// then 250 ms, doubling up to 10 s.
func Backoff(failures int) time.Duration {
	pause := firstBackoff
	if failures < 2 {
		return 0
	}
	for range failures - 2 {
		if pause *= 2; pause >= maxBackoff {
			return maxBackoff
		}
	}
	return pause
}

// streak is the failures in a row of a unit, before the process that began last.
type streak struct {
	failures int
	began    time.Time
}

// counted is how many of them are not forgotten if that process ends at that time.
func (k streak) counted(at time.Time) int {
	if at.Sub(k.began) >= steadyAfter {
		return 0
	}
	return k.failures
}

// keep is the life of one unit: it returns only when ctx is done.
func (s *Supervisor) keep(ctx context.Context, u *unit) {
	if c, _ := s.running(u); c == nil {
		s.tellDeath(ctx, u, time.Now(), 0) // of whatever ran before: it was not found
		u.adopted = u.missed && s.allAdopted(u.needs)
	}
	var k streak
	for {
		if !s.awaitHold(ctx, u) || !s.ensure(ctx, u) {
			return
		}
		k.began = time.Now()
		c, _ := s.running(u)
		goesOn := c == nil || s.attend(ctx, u, c, k)
		if u.tellOver(); !goesOn {
			return
		}
		k.failures = k.counted(time.Now())
		if c != nil && c.asked.Load() || c == nil && s.heldUntil(u) != nil { // no failure
			continue
		}
		if k.failures++; c == nil { // attend has told of one that ran
			s.tellDeath(ctx, u, k.began, Backoff(k.failures))
		}
		if !s.pause(ctx, u, Backoff(k.failures)) {
			return
		}
	}
}

// allAdopted tells whether these have run on since an earlier supervisor, and will. What has died beside them starts again as if it had
// just now: they may not be ready for long, as a balancer is not without a quorum.
func (s *Supervisor) allAdopted(units []*unit) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(units, func(u *unit) bool { return !u.state.Adopted || u.state.Outdated })
}

// ensure sees to it that the unit's present version runs, after those it
// needs. A start that failed is not an error: nothing runs then, and Message
// says why; nor does anything run of a unit that is held meanwhile. It returns false when ctx is done.
func (s *Supervisor) ensure(ctx context.Context, u *unit) bool {
	old, outdated := s.running(u)
	if old != nil && !outdated {
		u.adopted = true
		return true
	}
	if (old != nil || !u.adopted) && !s.awaitNeeds(ctx, u, old) || !s.awaitMay(ctx, u) {
		return false
	}
	// It may have ended before something that it goes with.
	if old, _ = s.running(u); old != nil && !s.replace(ctx, u, old) {
		return ctx.Err() == nil
	}
	if u.Starting != nil {
		u.over = u.Starting(ctx)
	}
	s.start(u)
	return true
}

func (u *unit) tellOver() {
	if u.over != nil {
		u.over()
	}
	u.over = nil
}

// outdate marks what goes with an outdated unit as outdated as well.
func (s *Supervisor) outdate(u *unit) {
	for _, rider := range u.carries {
		s.update(rider, func() { rider.state.Outdated = rider.child != nil })
		s.outdate(rider)
	}
}

// awaitNeeds blocks until all that the unit needs was ready once; its outdated child, if any, may die meanwhile. It returns
// false when ctx is done.
func (s *Supervisor) awaitNeeds(ctx context.Context, u *unit, old *child) bool {
	var exited <-chan struct{}
	if old != nil {
		exited = old.Exited()
	}
	for ctx.Err() == nil {
		i := slices.IndexFunc(u.needs, func(need *unit) bool { return !need.hasBeenReady() })
		if i < 0 {
			return true
		}
		s.update(u, func() {
			u.state.Phase = PhaseWaiting
			u.state.Message = "waits for " + strings.Join(u.unreadyNeeds(), ", ")
		})
		select {
		case <-u.needs[i].wasReady:
		case <-exited:
			exited = nil
			s.noteDeath(ctx, u, old)
		case <-ctx.Done():
		}
	}
	return false
}

// noteDeath tells of the end of an outdated child at once, as it may have led. One that somebody has ended is left to them.
func (s *Supervisor) noteDeath(ctx context.Context, u *unit, old *child) {
	died := false
	s.update(u, func() {
		if died = u.child == old && u.state.Phase != PhaseStopping && !old.asked.Load(); died {
			u.forget(old)
		}
	})
	if died {
		s.log.Warn("component ended", "component", u.Name, "pid", old.pid, "exit", old.ExitText())
		s.tellDeath(ctx, u, time.Now(), 0)
	}
}

// awaitMay blocks until the unit may start. It returns false when ctx is done.
func (s *Supervisor) awaitMay(ctx context.Context, u *unit) bool {
	if u.May == nil {
		return true
	}
	tick := time.NewTicker(firstBackoff)
	defer tick.Stop()
	for ctx.Err() == nil {
		err := u.May(ctx)
		if err == nil {
			return true
		}
		s.update(u, func() { u.state.Phase, u.state.Message = PhaseWaiting, err.Error() })
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return false
}

func (u *unit) hasBeenReady() bool {
	select {
	case <-u.wasReady:
		return true
	default:
		return false
	}
}

func (u *unit) unreadyNeeds() []string {
	var names []string
	for _, need := range u.needs {
		if !need.hasBeenReady() {
			names = append(names, need.Name)
		}
	}
	return names
}

// replace ends the outdated process of a unit. It returns false if that
// process may still run.
func (s *Supervisor) replace(ctx context.Context, u *unit, old *child) bool {
	s.log.Info("component is outdated, replacing it", "component", u.Name, "pid", old.pid)
	s.update(u, func() { u.state.Phase, u.state.Message = PhaseStopping, "is replaced by a new version" })
	for _, rider := range u.carries { // they wait for u to be ready
		if c, _ := s.running(rider); c != nil && !s.replace(ctx, rider, c) {
			return false
		}
	}
	dead := old.ended() // and noteDeath has not seen it, as during awaitMay
	killed, err := s.endUnit(ctx, old, u)
	if err != nil {
		if ctx.Err() == nil {
			s.log.Error("component cannot be replaced", "component", u.Name, "error", err)
		}
		return false
	}
	if killed || dead {
		s.tellDeath(ctx, u, time.Now(), 0)
	}
	s.update(u, func() { u.forget(old) })
	return true
}

// forget notes the end of a child; it is called under the lock.
func (u *unit) forget(c *child) {
	u.child, u.state.Outdated = nil, false
	u.state.PID, u.state.Adopted, u.state.LastExit = 0, false, c.ExitText()
}

// start starts the unit's program between the two writes of its record, see
// the package comment. It does not heed any context: once the program runs,
// the record must follow. A unit that is held is not started.
func (s *Supervisor) start(u *unit) {
	u.recording.Lock()
	defer u.recording.Unlock()
	if s.heldUntil(u) != nil { // since it set out to start
		return
	}
	r := s.newRecord(u)
	c, err := s.launch(u, r)
	if err != nil {
		s.log.Error("component cannot be started", "component", u.Name, "error", err)
		s.update(u, func() { u.state.Phase, u.state.Message = PhaseBackoff, err.Error() })
		return
	}
	s.log.Info("component started", "component", u.Name, "pid", c.pid)
	s.update(u, func() {
		u.child, u.loaded = c, r.Loaded
		u.state.Phase, u.state.PID, u.state.Message = PhaseStarting, c.pid, ""
	})
}

func (s *Supervisor) launch(u *unit, r record) (*child, error) {
	err := s.writeRecord(r)
	if errors.Is(err, syscall.ENOSPC) && s.removeRecord(u.Name) == nil { // that of the dead process makes room
		err = s.writeRecord(r)
	}
	if err != nil {
		return nil, err
	}
	command := host.Command{
		Path: u.Path, Args: u.Args, Env: append(slices.Clone(u.Env), r.variable()), Dir: u.Dir, Log: u.Log,
		TimerSlack: u.TimerSlack, Nice: u.Nice, Hostname: u.Hostname, Group: u.Group,
	}
	c, err := s.system.start(command)
	if errors.Is(err, host.ErrLog) {
		s.log.Warn("component is started without a log", "component", u.Name, "error", err)
		command.Log = ""
		c, err = s.system.start(command)
	}
	if err != nil {
		if removeErr := s.removeRecord(u.Name); removeErr != nil {
			s.log.Warn("component record cannot be removed", "component", u.Name, "error", removeErr)
		}
		return nil, err
	}
	r.PID, r.StartTime = c.pid, c.startTime
	if err := s.writeRecord(r); err != nil {
		// The launch number is on disk: the process can still be found.
		s.log.Warn("component record is incomplete", "component", u.Name, "error", err)
	}
	return c, nil
}

// attend waits for the end of a running child, and meanwhile for it to be
// ready, or to hang. It returns false when ctx is done first.
func (s *Supervisor) attend(ctx context.Context, u *unit, c *child, k streak) bool {
	live, cancel := context.WithCancel(ctx)
	defer cancel()
	var probes sync.WaitGroup
	adopted := s.allAdopted([]*unit{u})
	probes.Go(func() {
		if adopted { // it may hang already
			probes.Go(func() { s.pollReady(live, u) })
		} else { // it may listen long before it answers
			s.pollReady(live, u)
		}
		s.watchLiveness(live, u, c)
	})
	select {
	case <-c.Exited():
	case <-ctx.Done():
	}
	at := time.Now()
	cancel()
	probes.Wait()
	if !c.ended() {
		return false
	}
	if !c.asked.Load() {
		s.tellDeath(ctx, u, at, Backoff(k.counted(at)+1))
	}
	s.log.Warn("component ended", "component", u.Name, "pid", c.pid, "exit", c.ExitText())
	s.update(u, func() {
		u.forget(c)
		u.state.Phase, u.state.Message = PhaseBackoff, c.ExitText()
	})
	return ctx.Err() == nil
}

// pause holds a unit back before its next start. It returns false when ctx is done.
func (s *Supervisor) pause(ctx context.Context, u *unit, d time.Duration) bool {
	s.update(u, func() {
		u.state.Restarts++
		if d > 0 {
			u.state.Message = fmt.Sprintf("%s; starts again after %s", u.state.Message, d)
		}
	})
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
