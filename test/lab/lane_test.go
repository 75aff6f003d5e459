//go:build lab

package lab_test

import (
	"errors"
	"testing"
	"time"
)

// The tests run in three parts, and each says in its first line which is its own (ADR 0074):
//
//  1. threeServers: on the shared lab, with the host to themselves. For those that reckon in seconds.
//  2. threeServersBeside and besideShared: two at a time, one on the shared lab and one on a lab of its own.
//     For those that mostly wait for timers, and hold with their lab's share of the processors.
//  3. afterShared: on a lab of their own, when the shared one has ended. For those that keep the host busy, or look at it.
//     One that takes more than a minute there belongs to `make long` (ADR 0086).

// lane is tests that run one after another, in the order in which they were begun.
type lane struct {
	last chan struct{} // closed when the newest has ended; nil if there is none. It changes in the first part only.
}

// enter returns when the first part is over, and those other lanes, and the tests that have entered this one before.
func (l *lane) enter(t *testing.T, after ...*lane) {
	t.Helper()
	before, ended := *l, make(chan struct{})
	l.last = ended
	t.Cleanup(func() { close(ended) })
	t.Parallel()
	for _, other := range append(after, &before) {
		if other.last != nil {
			<-other.last
		}
	}
	begun := time.Now()
	t.Cleanup(func() { t.Logf("it took %v, without the wait for its turn", time.Since(begun).Round(time.Second)) })
}

// threeServersBeside is the shared lab while another one runs on the host.
func threeServersBeside(t *testing.T) *lab {
	t.Helper()
	tests.onShared.enter(t)
	return threeServers(t)
}

// besideShared is for a test with a small lab of its own.
func besideShared(t *testing.T) {
	t.Helper()
	tests.beside.enter(t)
}

// afterShared is for a test with a lab of its own, beside which there is no other.
func afterShared(t *testing.T) {
	t.Helper()
	tests.alone.enter(t, &tests.onShared, &tests.beside)
	if tests.shared != nil {
		kuorum(t, "down", tests.shared.name)
	}
	tests.shared, tests.err = nil, errors.New("the shared lab is over: call threeServers before afterShared")
}
