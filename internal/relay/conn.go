package relay

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Conn is a connection of a relay, with a client or with a server. Its methods may be called from several goroutines,
// and none of them waits for the network.
type Conn struct {
	loop *loop
	id   id

	// These are the loop's alone, once it has the socket.
	ready    func() // is its turn
	answered func() // tells the lobby, if it is a client
	readable bool   // there may be something to read
	ending   bool   // its end may wait behind that, and the poller will not tell again
	broken   bool
	hello    []byte // all that a client has sent, while another server could get it

	mu     sync.Mutex
	fd     int      // negative once it is closed: the number may be another socket's then
	closed []func() // see atClose
}

// Dial begins to connect to a server for the client c. done is called once: with the connection, which it must join or close, or with
// an error, which may come from any goroutine, also before Dial has returned. abort ends the attempt with that
// error, unless it is over; so does the end of Serve.
func (c *Conn) Dial(address netip.AddrPort, done func(*Conn, error)) (abort func(error)) {
	fd, err := connect(address)
	if err != nil {
		done(nil, err)
		return func(error) {}
	}
	server := c.loop.newConn(fd)
	var over atomic.Bool
	abort = func(err error) {
		if !over.Swap(true) {
			server.close()
			done(nil, err)
		}
	}
	server.atClose(func() { abort(net.ErrClosed) })
	server.ready = func() {
		if server.broken {
			abort(server.control(connectError))
		} else if !over.Swap(true) {
			done(server, nil)
		}
	}
	if err := c.loop.add(server); err != nil {
		abort(err)
	}
	return abort
}

// Close ends the connection, and the one that it is joined with as Join says. It may be called again, and never fails.
func (c *Conn) Close() error {
	c.close()
	return nil
}

// Reset is Close without a word, and without what was not sent yet.
func (c *Conn) Reset() {
	_ = c.control(func(fd int) error { // closed already, or it takes a while longer
		return syscall.SetsockoptLinger(fd, syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	})
	c.close()
}

// KeepAlive has the kernel ask for a sign of life after a silence of idle, and three times within as long again before
// it gives up; it counts in seconds. The error of a closed connection is net.ErrClosed.
func (c *Conn) KeepAlive(idle time.Duration) error {
	return c.control(func(fd int) error { return tune(fd, idle) })
}

// Control lends the descriptor to do, as syscall.RawConn does. The error is net.ErrClosed.
func (c *Conn) Control(do func(fd uintptr)) error {
	return c.control(func(fd int) error {
		do(uintptr(fd))
		return nil
	})
}

func (c *Conn) control(do func(fd int) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fd < 0 {
		return net.ErrClosed
	}
	return do(c.fd)
}

func (c *Conn) close() {
	c.mu.Lock()
	fd, closed := c.fd, c.closed
	c.fd, c.closed = -1, nil
	c.mu.Unlock()
	if fd < 0 {
		return
	}
	release(fd)
	c.loop.remove(c)
	for _, do := range closed {
		do()
	}
}

// atClose has do called by who closes c, or now if somebody has.
func (c *Conn) atClose(do func()) {
	if c.Control(func(uintptr) { c.closed = append(c.closed, do) }) != nil {
		do()
	}
}

func (c *Conn) closeAfter(d time.Duration) *time.Timer {
	timer := time.AfterFunc(d, c.close)
	c.atClose(func() { timer.Stop() })
	return timer
}

func (c *Conn) note(e events) {
	c.readable = c.readable || e&(incoming|ending) != 0
	c.ending = c.ending || e&ending != 0
	c.broken = c.broken || e&broken != 0
}

// again asks for another turn, after those who wait for theirs. It comes when c can be read or written.
func (c *Conn) again() {
	_ = c.control(func(fd int) error { return c.loop.poller.again(fd, c.id) }) // it is closed
}

// spent tells that nothing more will be read from c.
func (c *Conn) spent() bool {
	return c.ending && !c.hasBytes() || c.Control(func(uintptr) {}) != nil
}

// hasBytes leaves them unread.
func (c *Conn) hasBytes() bool {
	n, _ := c.transfer(func(fd int) (int, error) { return receive(fd, c.loop.buffer[:1], syscall.MSG_PEEK) })
	return n > 0
}

// transfer is control for what moves bytes.
func (c *Conn) transfer(do func(fd int) (int, error)) (n int, err error) {
	err = c.control(func(fd int) (err error) {
		n, err = do(fd)
		return err
	})
	return n, err
}

// offer is transfer for what sends: a socket without room takes nothing, and has a turn when there is some again.
func (c *Conn) offer(do func(fd int) (int, error)) (int, error) {
	n, err := c.transfer(do)
	if errors.Is(err, syscall.EAGAIN) {
		return 0, nil
	}
	return n, err
}
