// Package spool is a log for a program that must go on while its disk hangs (ADR 0067).
package spool

import (
	"bytes"
	"fmt"
	"io"
	"sync/atomic"
	"time"
)

const (
	room      = 1024 // lines
	closeWait = time.Second
)

// Writer passes lines on in their order, from a goroutine of its own. Several may write at a time.
type Writer struct {
	lines          chan []byte
	dropped        atomic.Int64
	closed, passed chan struct{}
}

// New writes to out until Close.
func New(out io.Writer) *Writer {
	w := &Writer{lines: make(chan []byte, room), closed: make(chan struct{}), passed: make(chan struct{})}
	go w.pass(out)
	return w
}

// Write takes one line, and neither blocks nor fails. One for which there is no room is dropped, and the log says so later.
func (w *Writer) Write(line []byte) (int, error) {
	select {
	case w.lines <- bytes.Clone(line):
	default:
		w.dropped.Add(1)
	}
	return len(line), nil
}

// Close waits until all lines are passed on, for a second at most. It is called once.
func (w *Writer) Close() {
	close(w.closed)
	select {
	case <-w.passed:
	case <-time.After(closeWait):
	}
}

// pass ignores errors: it is the log where they would be told.
func (w *Writer) pass(out io.Writer) {
	defer close(w.passed)
	for open := true; open || len(w.lines) > 0; {
		select {
		case line := <-w.lines:
			_, _ = out.Write(line)
		case <-w.closed:
			open = false
		}
		if len(w.lines) == 0 && w.dropped.Load() > 0 {
			_, _ = fmt.Fprintf(out, "%d lines are missing: this log could not be written in time\n", w.dropped.Swap(0))
		}
	}
}
