package supervise

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"
)

// deathPatience is how long a stop or a restart waits for Died.
const deathPatience = 2 * time.Second

// Restart asks the process of that name to end, as Stop does, calls between while
// nothing of it runs, and lets it start again when that has returned, whatever it
// returned. It blocks until then; a nil between is not called. Died is told in any
// case, before between: the process may have ended before it heard. It fails, and
// does nothing, if that process does not run, is being replaced, or is being
// restarted already. Call it while Run runs.
func (s *Supervisor) Restart(ctx context.Context, name string, between func(context.Context) error) error {
	u := s.unit(name)
	if u == nil {
		return fmt.Errorf("cannot restart component %q: there is none of that name", name)
	}
	c, err := s.hold(u)
	if err != nil {
		return fmt.Errorf("cannot restart component %s: %w", name, err)
	}
	defer s.letGo(u)
	if err := s.dismiss(ctx, u, c); err != nil || between == nil {
		return err
	}
	return between(ctx)
}

// Restarter is Restart, or what RestartAfter returns.
type Restarter func(ctx context.Context, name string, between func(context.Context) error) error

// RestartAfter returns a Restart whose process, if between succeeds, is held as by Hold until away ends. That is not waited for,
// and between must not be nil.
func (s *Supervisor) RestartAfter(away context.Context) Restarter {
	return func(ctx context.Context, name string, between func(context.Context) error) error {
		return s.Restart(ctx, name, func(ctx context.Context) error {
			if err := between(ctx); err != nil {
				return err
			}
			return s.Hold(away, name)
		})
	}
}

// Hold keeps the process of that name from starting until ctx ends, and all others who hold it have let it go. One that runs is ended
// as by Restart: Hold returns once it is gone, or with an error when ctx ends first. It fails, and does nothing, while one may run unadopted.
func (s *Supervisor) Hold(ctx context.Context, name string) error {
	u := s.unit(name)
	if u == nil {
		return fmt.Errorf("cannot hold component %q: there is none of that name", name)
	}
	if known, _ := s.running(u); known == nil && !s.keeps.Load() {
		return fmt.Errorf("cannot hold component %s: it is not supervised now", name)
	}
	u.recording.Lock() // a start is over, or will see the hold
	s.update(u, u.addHolder)
	u.recording.Unlock()
	context.AfterFunc(ctx, func() { s.letGo(u) })
	c, _ := s.running(u)
	if c == nil || c.ended() {
		return nil
	}
	if c.asked.Swap(true) { // by another, who may give that up
		_, err := s.end(ctx, c, &u.Process)
		return err
	}
	return s.dismiss(ctx, u, c)
}

// dismiss ends the child of a unit that is held, and tells of its death.
func (s *Supervisor) dismiss(ctx context.Context, u *unit, c *child) error {
	s.log.Info("component is restarted", "component", u.Name, "pid", c.pid)
	if _, err := s.endUnit(ctx, c, u); err != nil {
		c.asked.Store(false) // it may run on, and what ends it then is another matter
		return err
	}
	u.tellDeath(ctx)
	return nil
}

// Runs is the number of the process of that name, and a time since which it runs at least; 0: none does.
func (s *Supervisor) Runs(name string) (pid int, since time.Time) {
	u := s.unit(name)
	if u == nil {
		return 0, time.Time{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return u.state.PID, u.state.Since
}

// Signal sends sig to the process of that name, if it is the one of that number, and tells whether it has.
// It does not wait; if that ends by it, what follows is as after any death.
func (s *Supervisor) Signal(name string, pid int, sig syscall.Signal) bool {
	u := s.unit(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	return u != nil && u.child != nil && u.child.pid == pid && !u.child.ended() && u.child.Signal(sig) == nil
}

// hold keeps the unit from starting once its child has ended, until letGo.
func (s *Supervisor) hold(u *unit) (*child, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case u.held != nil:
		return nil, errors.New("it is being restarted already")
	case u.child == nil || u.child.ended():
		return nil, errors.New("it does not run")
	case u.state.Outdated || u.state.Phase == PhaseStopping:
		return nil, errors.New("it is being replaced or stopped")
	}
	u.addHolder()
	u.child.asked.Store(true)
	return u.child, nil
}

// addHolder is called under the lock, and undone by letGo.
func (u *unit) addHolder() {
	if u.holders++; u.holders == 1 {
		u.held = make(chan struct{})
	}
}

// heldUntil is closed when all have let the unit go, and nil if nobody holds it.
func (s *Supervisor) heldUntil(u *unit) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return u.held
}

func (s *Supervisor) letGo(u *unit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if u.holders--; u.holders == 0 {
		close(u.held)
		u.held = nil
	}
}

// awaitHold blocks while the unit is held back. It returns false when ctx is
// done.
func (s *Supervisor) awaitHold(ctx context.Context, u *unit) bool {
	held := s.heldUntil(u)
	if held == nil {
		return ctx.Err() == nil
	}
	s.update(u, func() { u.state.Phase, u.state.Message = PhaseWaiting, "is restarted" })
	select {
	case <-held:
		return true
	case <-ctx.Done():
		return false
	}
}

// tellDeath tells of a death while the supervisor runs, without waiting; Run waits.
func (s *Supervisor) tellDeath(ctx context.Context, u *unit, at time.Time, backoff time.Duration) {
	if u.Died != nil {
		s.deaths.Go(func() { u.Died(ctx, at, backoff) })
	}
}

// tellDeath tells of a death, and waits for it to be heard.
func (u *unit) tellDeath(ctx context.Context) {
	if u.Died == nil {
		return
	}
	limited, cancel := context.WithTimeout(ctx, deathPatience)
	defer cancel()
	u.Died(limited, time.Now(), 0)
}
