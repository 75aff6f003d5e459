package relay

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
)

// id is what the poller calls a socket. Unlike descriptors none is used twice, so news of a socket that has just been
// closed reach no other. None is 0.
type id uint64

// loop gives each socket its turn when the kernel has news of it.
type loop struct {
	Config
	poller *poller
	// All bytes go through one of these two. Neither holds any when a turn is over.
	buffer []byte
	pipe   pipe

	ids   atomic.Uint64
	mu    sync.Mutex
	conns map[id]*Conn // nil when the loop is over
}

func newLoop(cfg Config) (*loop, error) {
	pipe, err := newPipe()
	if err != nil {
		return nil, err
	}
	poller, err := newPoller(pipe.in)
	if err != nil {
		pipe.close()
		return nil, err
	}
	return &loop{Config: cfg, poller: poller, buffer: make([]byte, messageSize), pipe: pipe, conns: map[id]*Conn{}}, nil
}

// run blocks until ctx is done.
func (l *loop) run(ctx context.Context) (err error) {
	defer context.AfterFunc(ctx, l.poller.wake)()
	for ready := 0; ctx.Err() == nil; l.poller.each(ready, l.turn) {
		wait := l.poller.sleep
		if ready > 1 { // the next will not be long
			wait = l.poller.doze
		}
		if ready, err = wait(); err != nil {
			return fmt.Errorf("cannot relay connections: %w", err)
		}
	}
	return nil
}

func (l *loop) turn(of id, e events) {
	l.mu.Lock()
	c := l.conns[of]
	l.mu.Unlock()
	if c != nil {
		c.note(e)
		c.ready()
	}
}

func (l *loop) load() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.conns)
}

func (l *loop) newConn(fd int) *Conn { return &Conn{loop: l, id: id(l.ids.Add(1)), fd: fd} }

// add lets c have turns, the first of them as soon as it is connected.
func (l *loop) add(c *Conn) error {
	return c.control(func(fd int) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.conns == nil {
			return net.ErrClosed
		}
		l.conns[c.id] = c
		return l.poller.add(fd, c.id)
	})
}

// remove is for a socket that is closed, which the poller has forgotten by that.
func (l *loop) remove(c *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c.id)
}

// close is for after run.
func (l *loop) close() {
	l.mu.Lock()
	conns := slices.Collect(maps.Values(l.conns))
	l.conns = nil
	l.mu.Unlock()
	for _, c := range conns {
		c.close()
	}
	l.poller.close()
	l.pipe.close()
}
