package relay

import (
	"bytes"
	"errors"
	"io"
	"sync/atomic"
	"syscall"
)

const (
	// messageSize is more than most requests and answers. To copy one costs less than to have the kernel move it
	// through a pipe. It is also the most that is kept here of what a client has sent.
	messageSize = 16 << 10
	// streamSize is how much of a longer answer is spliced at a time, and so the most that is kept for a slow client.
	streamSize = 256 << 10
	// movesInTurn is how many of either a direction may move before all others have had their turn.
	movesInTurn = 4
)

// flow is one direction of a pair.
type flow struct {
	from, to *Conn
	tap      Tap
	asks     bool // from is the client
	keeps    bool // what is read is added to its hello

	waiting   []byte      // read and not passed on; nothing more is read meanwhile
	held      atomic.Bool // and must not be yet
	streaming bool        // more than a message has come at once
	moves     uint64      // how often bytes have come or gone
	ended     bool
}

// turn moves what it can. Any error ends the pair, and io.EOF is that both directions have ended.
func (f *flow) turn(back *flow) error {
	if f.ended {
		if f.asks && f.from.broken {
			return io.EOF
		}
		return nil
	}
	err := f.move()
	if !errors.Is(err, io.EOF) || back.ended {
		return err
	}
	f.ended = true
	_ = f.to.control(closeWrite) // it is broken, which the way back finds
	return nil
}

// move returns io.EOF at the end of f.from.
func (f *flow) move() error {
	if err := f.flush(); err != nil {
		return err
	}
	for moves := 0; f.from.readable && len(f.waiting) == 0; moves++ {
		if moves == movesInTurn {
			f.from.again()
			return nil
		}
		next := f.copy
		if f.streaming {
			next = f.splice
		}
		if err := next(); errors.Is(err, syscall.EAGAIN) {
			f.from.readable, f.streaming = false, false
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (f *flow) flush() error {
	if len(f.waiting) == 0 || f.held.Load() {
		return nil
	}
	n, err := f.send(f.waiting)
	if f.waiting = f.waiting[n:]; len(f.waiting) == 0 {
		f.waiting = nil
	}
	if n > 0 {
		f.moved()
	}
	return err
}

// send drops what a server that has gone does not take: to close the client now would reset it, with the end of
// its answer still on the way.
func (f *flow) send(data []byte) (int, error) {
	n, err := f.to.offer(func(fd int) (int, error) { return send(fd, data) })
	if err != nil && f.asks {
		f.to.broken = true // the poller tells of no error that has been fetched
		return len(data), nil
	}
	return n, err
}

func (f *flow) moved() {
	f.moves++
	if f.asks {
		f.tap.Asked()
	} else {
		f.tap.Answered(len(f.waiting))
	}
}

func (f *flow) copy() error {
	buffer := f.from.loop.buffer
	n, err := f.from.transfer(func(fd int) (int, error) { return receive(fd, buffer, 0) })
	if err != nil {
		return err
	}
	// Who gets less than there is room for has got all, and need not ask again (epoll(7), question 9).
	f.from.readable = n == len(buffer) || f.from.ending
	f.streaming = n == len(buffer) && !f.asks // the kernel would move a client's bytes past a hold
	if f.keeps {
		f.from.hello = append(f.from.hello, buffer[:n]...)
	}
	return f.pass(buffer[:n])
}

// pass sends data, or has a copy wait. Nothing else may be waiting.
func (f *flow) pass(data []byte) error {
	if f.asks {
		if hold := f.tap.Asks(); hold != nil {
			f.waiting = bytes.Clone(data)
			f.held.Store(true)
			go f.release(hold)
			return nil
		}
	}
	sent, err := f.send(data)
	f.waiting = bytes.Clone(data[sent:])
	f.moved()
	return err
}

// release runs outside of the loop.
func (f *flow) release(hold <-chan struct{}) {
	<-hold
	f.held.Store(false)
	f.to.again()
}

func (f *flow) splice() error {
	pipe := f.from.loop.pipe
	n, err := f.from.transfer(pipe.fill)
	if err != nil {
		return err
	}
	sent, err := f.to.offer(func(fd int) (int, error) { return pipe.pour(fd, n) })
	f.waiting = pipe.empty(n - sent) // also after an error: the pipe is everybody's
	f.moved()
	if err != nil {
		return err
	}
	return f.flush() // a signal, too, cuts splice(2) short, and the poller tells only of room that has been missed
}
