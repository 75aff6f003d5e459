package vrrp

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"kuorum/internal/host"
)

// patience is how long a router may get no processor before others shall take its addresses.
// One that hangs for another reason is not told from it.
const patience = 5 * time.Second

// Repeat is the process of a Repeater. It has nothing else to do and real-time priority, so that it is never
// late; it goes on without where it gets none. stamps is shared with the router. It blocks until orders end, which
// they do when the router's process does.
func Repeat(ctx context.Context, orders io.Reader, stamps *os.File, log *slog.Logger) error {
	in := json.NewDecoder(orders)
	var cfg Config
	if err := in.Decode(&cfg); err != nil {
		return fmt.Errorf("cannot read which virtual router to speak for: %w", err)
	}
	wire, err := Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer wire.Close()
	if err := host.Hurry(); err != nil {
		log.Warn("the virtual IP may move when this machine is busy", "error", err)
	}
	parent := os.Getppid()
	e := echo{
		stopped: func() bool { return host.Stopped(parent) },
		speak: func(what []Sent) error {
			for _, s := range what {
				_ = wire.Send(s.Data, s.To) // the router will see it for itself
			}
			return stamp(stamps, repeaterAt)
		},
		router: func() (time.Duration, error) { return age(stamps, routerAt) },
	}
	return e.run(decode(in))
}

// decode hands orders on until there are no more.
func decode(in *json.Decoder) <-chan order {
	orders := make(chan order)
	go func() {
		defer close(orders)
		for {
			var o order
			if in.Decode(&o) != nil {
				return
			}
			orders <- o
		}
	}()
	return orders
}

// echo says again what it was told last.
type echo struct {
	speak   func([]Sent) error
	router  func() (time.Duration, error) // how long ago the router has spoken; negative: it has given up
	stopped func() bool                   // somebody has stopped the router's process

	last order
	due  time.Time // to look whether to say it again; zero: never
	said time.Time // by itself, last
	mute bool      // until the router speaks: another one may have the addresses
}

func (e *echo) run(orders <-chan order) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case o, more := <-orders:
			if !more {
				return nil
			}
			e.heed(o, time.Now())
		case <-timer.C:
			if err := e.repeat(time.Now()); err != nil {
				return err
			}
		}
		if timer.Stop(); !e.due.IsZero() {
			timer.Reset(time.Until(e.due))
		}
	}
}

func (e *echo) heed(o order, now time.Time) {
	e.last, e.due = o, time.Time{}
	if len(o.Sent) > 0 {
		e.due = now.Add(e.late())
	}
}

// late is after what silence it speaks: a router that is well is a little late now and then.
func (e *echo) late() time.Duration { return e.last.Interval * 3 / 2 }

func (e *echo) repeat(now time.Time) error {
	if e.due.IsZero() || now.Before(e.due) {
		return nil
	}
	ago, err := e.router()
	if err != nil {
		return err
	}
	if ago < 0 {
		e.due = time.Time{}
		return nil
	}
	if ago < e.late() {
		e.due, e.mute = now.Add(e.late()-ago), false
		return nil
	}
	// It may have stood still with all of the machine. No backup takes over within three intervals (RFC 9568 section 6.1).
	e.mute = e.mute || min(ago, now.Sub(e.said)) >= 3*e.last.Interval || ago > patience || e.stopped()
	if e.due = now.Add(e.last.Interval); e.mute {
		return nil
	}
	e.said = now
	return e.speak(e.last.Sent)
}
