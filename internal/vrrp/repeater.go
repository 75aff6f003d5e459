package vrrp

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/pause"
)

// Repeater speaks for an active router while that gets no processor, since silence would move the addresses.
// Its methods are called by one goroutine at a time, and do not wait for a busy machine.
type Repeater interface {
	// Say has what the router has just sent said again each interval, until it sends again.
	Say(sent []Sent, interval time.Duration)
	// Hush ends that, before the router gives the addresses up.
	Hush()
	// Said is when it was said last, if not by the router; or zero.
	Said() time.Time
	// Close ends it for good.
	Close() error
}

// Repeaters makes the Repeater of a router; nil makes none.
type Repeaters func(Config) Repeater

// For is nil where there is none.
func (r Repeaters) For(router Config) Repeater {
	if r == nil {
		return nil
	}
	return r(router)
}

// Sent is one packet to one address.
type Sent struct {
	Data []byte
	To   netip.Addr
}

// silence is a Repeater that never speaks.
type silence struct{}

func (silence) Say([]Sent, time.Duration) {}
func (silence) Hush()                     {}
func (silence) Said() time.Time           { return time.Time{} }
func (silence) Close() error              { return nil }

// rest is what lies between two starts of a process that ends by itself.
const rest = 10 * time.Second

// order is what the process of a Repeater is told when that changes; without anything to say it is silent.
type order struct {
	Sent     []Sent        `json:",omitempty"`
	Interval time.Duration `json:",omitempty"`
}

// same tells whether there is nothing new in o.
func (o order) same(as order) bool {
	return o.Interval == as.Interval && slices.EqualFunc(o.Sent, as.Sent, func(a, b Sent) bool { return a.To == b.To && bytes.Equal(a.Data, b.Data) })
}

// NewRepeater makes one whose process is `kuorum endpoint repeat`, which calls Repeat. It starts at once, since on a
// machine that is busy when there is something to say it would come too late.
func NewRepeater(cfg Config, log *slog.Logger) Repeater {
	ctx, cancel := context.WithCancel(context.Background())
	r := &repeater{cfg: cfg, log: log, cancel: cancel}
	go r.keep(ctx)
	return r
}

type repeater struct {
	cfg    Config
	log    *slog.Logger
	cancel context.CancelFunc

	mu    sync.Mutex
	child *child // nil while there is none
}

func (r *repeater) Say(sent []Sent, interval time.Duration) {
	r.tell(order{Sent: sent, Interval: interval})
}

func (r *repeater) Hush() { r.tell(order{}) }

func (r *repeater) Close() error {
	r.cancel()
	return nil
}

func (r *repeater) tell(o order) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.child != nil && r.child.tell(o) != nil {
		r.child.cancel() // there will be another one
	}
}

func (r *repeater) Said() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.child == nil {
		return time.Time{}
	}
	ago, err := age(r.child.stamps, repeaterAt)
	if err != nil || ago < 0 {
		return time.Time{}
	}
	return time.Now().Add(-ago)
}

// keep has a process run until ctx ends.
func (r *repeater) keep(ctx context.Context) {
	for {
		err := r.run(ctx)
		if ctx.Err() != nil {
			return
		}
		r.log.Warn("nobody speaks for the virtual router while it waits for a processor, will try again", "error", err)
		if !pause.For(ctx, rest) {
			return
		}
	}
}

// run returns when the process has ended, with the reason.
func (r *repeater) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c := &child{cancel: cancel}
	defer c.close()
	cmd, err := c.start(ctx, r.cfg)
	if err != nil {
		return err
	}
	r.use(c)
	defer r.use(nil)
	return cmd.Wait()
}

func (r *repeater) use(c *child) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.child = c
}

// child is a process that runs Repeat. It ends when its orders do, however this process ends.
type child struct {
	cancel context.CancelFunc // kills it
	orders *os.File           // a pipe
	// stamps say when each of both has spoken last. To ask would be to wait for an answer, in this process
	// that is late already, and to tell it each time would cost the other one ten times as much.
	stamps *os.File
	told   order
}

// Where each one's stamp is.
const (
	repeaterAt = 0
	routerAt   = 8
)

// start runs this very program, also when another one has taken its place on the disk.
func (c *child) start(ctx context.Context, cfg Config) (cmd *exec.Cmd, err error) {
	if c.stamps, err = host.SharedMemory("stamps"); err != nil {
		return nil, err
	}
	theirs, orders, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	c.orders = orders
	cmd = exec.CommandContext(ctx, "/proc/self/exe", "endpoint", "repeat")
	cmd.Args[0] = "kuorum"
	cmd.Stdin, cmd.Stdout, cmd.Stderr = theirs, c.stamps, os.Stderr
	cmd.Env = []string{"GOMAXPROCS=1"} // and not what tells this process from others, see supervise
	if err := c.write(cfg); err != nil {
		return nil, err
	}
	return cmd, cmd.Start()
}

func (c *child) close() {
	for _, f := range []*os.File{c.orders, c.stamps} {
		if f != nil {
			_ = f.Close()
		}
	}
}

// tell stamps first: silence must begin at once.
func (c *child) tell(o order) error {
	mark := stamp
	if len(o.Sent) == 0 {
		mark = clearStamp
	}
	err := mark(c.stamps, routerAt)
	if err != nil || o.same(c.told) {
		return err
	}
	c.told = o
	return c.write(o)
}

// write does not block for long: what reads has nothing else to do.
func (c *child) write(what any) error {
	if err := c.orders.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	return json.NewEncoder(c.orders).Encode(what)
}

// stamp writes the present moment to a file, by the clock of all processes.
func stamp(file io.WriterAt, at int64) error {
	now, err := host.Monotonic()
	if err != nil {
		return err
	}
	return writeStamp(file, at, now)
}

func clearStamp(file io.WriterAt, at int64) error { return writeStamp(file, at, 0) }

func writeStamp(file io.WriterAt, at int64, moment time.Duration) error {
	_, err := file.WriteAt(binary.NativeEndian.AppendUint64(nil, uint64(moment)), at) //nolint:gosec // since the machine has started
	return err
}

// age is how old a stamp is; negative: there is none.
func age(file io.ReaderAt, at int64) (time.Duration, error) {
	text := make([]byte, 8)
	if _, err := file.ReadAt(text, at); err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	then := time.Duration(binary.NativeEndian.Uint64(text)) //nolint:gosec // as stamp has written it
	if then == 0 {
		return -1, nil
	}
	now, err := host.Monotonic()
	return now - then, err
}
