package loadbalancer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"kuorum/internal/cluster"
)

const (
	watchEvery = 200 * time.Millisecond
	recalled   = 10 // changes that a status shows
)

// Book is where changes are written down, the oldest first.
type Book interface {
	Add(cluster.VIPChange) error
	All() ([]cluster.VIPChange, error)
}

// Watch sees what keepalived does with the virtual IP on this machine, and can have it
// leave the address to others. keepalived tells changes only, and only to who listens
// at that moment; the kernel tells at any time whether the address is here.
// The fields are set before the first call; methods may be called from several goroutines.
type Watch struct {
	Router Router
	// Here tells whether this machine has an address.
	Here func(netip.Addr) (bool, error)
	// Reaches is nil when HAProxy reaches an API server.
	Reaches func(context.Context) error
	// Reload has keepalived read its file again, if it could hold Router.Second by that, and tells whether it has.
	Reload func() bool
	Book   Book
	Log    *slog.Logger

	tasks chan func(context.Context)
	once  sync.Once // makes tasks

	due time.Time // of the next Reload, while Router.Second is missing; Run's alone

	yielding sync.Mutex // not mu, which is held while the disk hangs
	leaving  int        // orders to leave it to others that have not ended
	taken    bool       // by the heir of the last that has

	mu      sync.Mutex
	status  cluster.VIPStatus
	changes []cluster.VIPChange // nil until the book was read
	written int                 // how many of them the book has
	last    Handover            // the last one that concerned this machine
	lastAt  time.Time           // when it was heard of
	wanted  chan struct{}       // closed when this machine is to take it; nil: nobody waits for that
}

// Handover is that one machine leaves the address to another, by order. Both are
// addresses of nodes.
type Handover struct{ From, To netip.Addr }

// Run writes changes down until ctx ends, keeps the second address with the first, and does what Do is given.
func (w *Watch) Run(ctx context.Context) {
	var group sync.WaitGroup
	defer group.Wait()
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	problem := ""
	for {
		w.keepSecond(time.Now())
		err := errors.Join(w.look(ctx), w.write())
		if err != nil && err.Error() != problem && ctx.Err() == nil {
			w.Log.Error("who holds the virtual IP is not written down, will try again", "error", err)
		}
		problem = ""
		if err != nil {
			problem = err.Error()
		}
		select {
		case <-ctx.Done():
			return
		case task := <-w.queue():
			group.Go(func() { task(ctx) })
		case <-tick.C:
		}
	}
}

const (
	// secondLate is for keepalived, which adds one address after the other, and for the agent to notice that IPv6 has gone.
	secondLate = 2 * time.Second
	// reloadRest is between two tries.
	reloadRest = 10 * time.Second
)

// keepSecond reloads a keepalived that has the first address without the second. It adds them once, as it
// takes over, and does not try again when IPv6 is back; a reload adds what is missing, and ends no connection.
func (w *Watch) keepSecond(now time.Time) {
	switch {
	case !w.lacksSecond():
		w.due = time.Time{}
	case w.due.IsZero():
		w.due = now.Add(secondLate)
	case !now.Before(w.due) && w.Reload():
		w.due = now.Add(reloadRest)
		w.Log.Warn("keepalived lacks a virtual IP, and is reloaded", "address", w.Router.Second)
	}
}

// lacksSecond is false where the kernel does not tell: look says so.
func (w *Watch) lacksSecond() bool {
	if !w.Router.Second.IsValid() {
		return false
	}
	first, _ := w.Here(w.Router.Address)
	second, err := w.Here(w.Router.Second)
	return first && !second && err == nil
}

// Do has Run do something, which must end with the context that it is given. The error is
// that ctx ended before Run has begun with it.
func (w *Watch) Do(ctx context.Context, task func(context.Context)) error {
	select {
	case w.queue() <- task:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *Watch) queue() chan func(context.Context) {
	w.once.Do(func() { w.tasks = make(chan func(context.Context)) })
	return w.tasks
}

// Status is how it is at this moment. It blocks until Reaches has answered.
func (w *Watch) Status(ctx context.Context) cluster.VIPStatus {
	if err := w.look(ctx); err != nil {
		return w.unread(err)
	}
	_ = w.write() // Run tells of it; a full disk keeps nobody from holding the address
	impaired := w.Reaches(ctx) != nil
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.status
	s.Impaired, s.Changes = impaired, slices.Clone(s.Changes)
	return s
}

// unread is what can be told when the book cannot be read: the address may have to leave just that machine.
func (w *Watch) unread(why error) cluster.VIPStatus {
	s := cluster.VIPStatus{Address: w.Router.Address.String(), Error: why.Error()}
	if now, err := w.state(); err == nil {
		s.State = now
	}
	if s.State == cluster.VIPActive {
		s.Holder = w.Router.Self.String()
	}
	return s
}

// state is whether the address is here.
func (w *Watch) state() (string, error) {
	here, err := w.Here(w.Router.Address)
	if here {
		return cluster.VIPActive, err
	}
	return cluster.VIPBackup, err
}

// look compares what is with what was.
func (w *Watch) look(ctx context.Context) error {
	w.mu.Lock() // what is seen later is written down later
	defer w.mu.Unlock()
	now, err := w.state()
	if err != nil {
		return err
	}
	if w.changes == nil {
		if w.changes, err = w.Book.All(); err != nil {
			w.changes = nil
			return err
		}
		w.changes, w.written = append([]cluster.VIPChange{}, w.changes...), len(w.changes)
	}
	if c, news := w.change(ctx, now, time.Now()); news {
		w.changes = append(w.changes, c)
		w.Log.Info("the virtual IP", "is", c.To, "before", c.From, "reason", c.Reason)
	}
	w.status = w.tell()
	return nil
}

// write adds to the book what it lacks. That the address has gone by order waits until it is known whether the heir has taken it.
func (w *Watch) write() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; w.written < len(w.changes); w.written++ {
		c := &w.changes[w.written]
		if c.From == cluster.VIPActive && c.Peer != "" {
			over, taken := w.outcome()
			if !over {
				return nil
			}
			if !taken {
				c.Peer = ""
			}
		}
		if err := w.Book.Add(*c); err != nil {
			return err
		}
	}
	return nil
}

// outcome is that of the orders to leave the address to others.
func (w *Watch) outcome() (over, taken bool) {
	w.yielding.Lock()
	defer w.yielding.Unlock()
	return w.leaving == 0, w.taken
}

// change is the difference between what was and what is.
func (w *Watch) change(ctx context.Context, to string, now time.Time) (cluster.VIPChange, bool) {
	c := cluster.VIPChange{At: now.UTC(), From: cluster.VIPBackup, To: to}
	here := to == cluster.VIPActive
	first := len(w.changes) == 0
	if !first {
		c.From = w.changes[len(w.changes)-1].To
	}
	switch {
	case c.From == c.To && !first:
		return c, false
	case now.Sub(w.lastAt) < handoverCounts && here == (w.last.To == w.Router.Self):
		c.Reason, c.Peer = "handed over by order", w.last.From.String()
		if !here {
			c.Peer = w.last.To.String() // if that takes it, see write
		}
	case here:
		c.Reason = "keepalived has taken it"
	case w.status.State == "": // the first look: if it was here before, it has not left now, and who took it knows when
		c.From, c.Reason = cluster.VIPBackup, "keepalived waits for it"
	default:
		c.Reason = "keepalived has given it up"
		if err := w.Reaches(ctx); err != nil {
			c.Reason = "HAProxy reaches no API server: " + err.Error()
		}
	}
	return c, true
}

// handoverCounts is how long after an order a change is its doing.
const handoverCounts = 5 * time.Second

func (w *Watch) tell() cluster.VIPStatus {
	last := w.changes[len(w.changes)-1]
	s := cluster.VIPStatus{
		Address: w.Router.Address.String(), State: last.To, Priority: w.Router.priority(), Since: last.At, Transitions: len(w.changes),
		Changes: w.changes[max(0, len(w.changes)-recalled):],
	}
	if s.State == cluster.VIPActive {
		s.Holder = w.Router.Self.String()
	}
	return s
}

// Expect is told of a handover to this machine. It ends what earlier orders have it leave the
// address for.
func (w *Watch) Expect(h Handover) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last, w.lastAt = h, time.Now()
	if w.wanted != nil {
		close(w.wanted)
		w.wanted = nil
	}
}

// Leave has keepalived give the address up, or not take it, for a handover, until
// until returns; its error is Leave's. Its context ends when the address is wanted here again.
// Nobody else may write to Router.Yield.
func (w *Watch) Leave(ctx context.Context, h Handover, until func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w.mu.Lock()
	w.last, w.lastAt = h, time.Now()
	if w.wanted == nil {
		w.wanted = make(chan struct{})
	}
	go func(wanted <-chan struct{}) {
		defer cancel()
		select {
		case <-wanted:
		case <-ctx.Done():
		}
	}(w.wanted)
	w.mu.Unlock()
	err := w.yield(+1)
	if err == nil {
		err = until(ctx)
	}
	w.yielding.Lock()
	w.taken = err == nil
	w.yielding.Unlock()
	return errors.Join(err, w.yield(-1))
}

func (w *Watch) yield(orders int) error {
	w.yielding.Lock()
	defer w.yielding.Unlock()
	w.leaving += orders
	return setYield(w.Router.Yield, w.leaving)
}

// Stops writes down that the address goes, if it is here, and why. It is for when Run has returned and keepalived is about to be stopped.
func (w *Watch) Stops(ctx context.Context, why string) {
	err := w.look(ctx)
	w.mu.Lock()
	if w.status.State == cluster.VIPActive {
		w.changes = append(w.changes, cluster.VIPChange{At: time.Now().UTC(), From: cluster.VIPActive, To: cluster.VIPBackup, Reason: why})
	}
	w.mu.Unlock()
	if err := errors.Join(err, w.write()); err != nil {
		w.Log.Error("why the virtual IP goes is not written down", "error", err)
	}
}

// Settle ends what a Watch before this one was doing.
func (w *Watch) Settle() error { return setYield(w.Router.Yield, 0) }

func setYield(path string, orders int) error {
	if err := os.WriteFile(path, fmt.Appendln(nil, orders), 0o600); err != nil {
		return fmt.Errorf("cannot tell keepalived whether the address may be here: %w", err)
	}
	return nil
}

// healthPatience is for HAProxy's own word, on the loopback.
const healthPatience = 300 * time.Millisecond

// ReachesAPI is nil when this machine's HAProxy reaches an API server. It blocks for 300 ms at most.
func ReachesAPI(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, healthPatience)
	defer cancel()
	req, err := http.NewRequestWithContext(limited, http.MethodGet, HealthURL, nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		err = errors.New("it answers " + resp.Status)
	}
	return errors.Join(err, resp.Body.Close())
}
