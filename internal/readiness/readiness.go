// Package readiness decides when a balancer asks an API server out of turn whether it is ready: several times a second
// while clients use it, and never while they hardly do. The question costs a server more than a request (ADR 0083).
package readiness

import (
	"context"
	"sync/atomic"
	"time"

	"kuorum/internal/pause"
)

const (
	// enough is how often clients must have said something since the last question.
	enough = 10
	// leastRest is from an answer to the next question.
	leastRest = 200 * time.Millisecond
	// restFactor keeps the questions to a tenth of the time of a server that is slow: it needs no more to do.
	restFactor = 10
)

// Poll is the questions to one API server. It has one worker (Run); the rest may be called from anywhere, and does not block.
type Poll struct {
	words atomic.Int64 // since the last question
	used  chan struct{}
}

// NewPoll makes one for a server that nobody has used yet.
func NewPoll() *Poll { return &Poll{used: make(chan struct{}, 1)} }

// Word notes that a client has said something to the server.
func (p *Poll) Word() {
	if p.words.Add(1) != enough {
		return
	}
	select {
	case p.used <- struct{}{}:
	default: // it will look
	}
}

// Asked notes that the server has been asked: what clients have said before counts no more.
func (p *Poll) Asked() { p.words.Store(0) }

// Run calls ask whenever a question is due, one call at a time, until ctx ends. It sleeps while the server is not in use.
func (p *Poll) Run(ctx context.Context, ask func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.used:
		}
		if p.words.Load() < enough {
			continue
		}
		p.Asked()
		begun := time.Now()
		ask()
		pause.For(ctx, max(leastRest, restFactor*time.Since(begun)))
	}
}
