package testnet

import (
	"context"
	"net"
)

// Pipes is a listener whose callers come through net.Pipe, so that time can be that of testing/synctest. It needs no rights.
type Pipes struct {
	conns chan net.Conn
	ended <-chan struct{}
	why   func() error
	end   func(error)
}

// NewPipes listens until Close or Fail.
func NewPipes() *Pipes {
	open, end := context.WithCancelCause(context.Background())
	return &Pipes{conns: make(chan net.Conn), ended: open.Done(), why: func() error { return context.Cause(open) }, end: end}
}

// Dial blocks until the connection is accepted, or the listener or ctx ends.
func (p *Pipes) Dial(ctx context.Context) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case p.conns <- far:
		return near, nil
	case <-p.ended:
		return nil, p.why()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept blocks until somebody dials, or the listener ends.
func (p *Pipes) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.ended:
		return nil, p.why()
	}
}

// Fail ends the listener: Accept and Dial return err from now on. Its connections stay.
func (p *Pipes) Fail(err error) { p.end(err) }

// Close is Fail with net.ErrClosed.
func (p *Pipes) Close() error {
	p.end(net.ErrClosed)
	return nil
}

// Addr is an empty one.
func (*Pipes) Addr() net.Addr { return &net.TCPAddr{} }
