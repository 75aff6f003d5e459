// Package parting decides when a balancer closes a connection whose API server is about to stop, or when it is
// itself. It cannot read what it forwards, so it goes by who has been silent for how long. A client that asks all
// the time has requests under way at any moment; only its API server can send it away without loss, and does so for
// one request of two hundred (GOAWAY, RFC 9113, 6.8). Such a one is waited for, unless it has missed the GOAWAY of
// a server that serves nobody any more. See ADR 0034.
package parting

import "time"

// The course of a parting, counted from its beginning.
const (
	// Usual is how long it goes on for clients that seem to wait for an answer, and ask nothing more.
	Usual = 2700 * time.Millisecond
	// Patient is how long it goes on for those that do: of 60 requests a second, one has been
	// answered with GOAWAY by then in 99 cases of 100.
	Patient = 15 * time.Second
	// Longest is when a balancer that stops has ended. Its last 0.3 s count as from Patient on, whenever they begin:
	// it takes no more clients then, and any pause will do.
	Longest = Patient + 300*time.Millisecond
)

const (
	// longPause is how long the API server must have been silent at first; that falls to shortPause. Writes wait
	// for disks, so an answer in pieces may look like a pause: lastPause, for who has made no other, is better than none.
	longPause, shortPause, lastPause = time.Second, 20 * time.Millisecond, 2 * time.Millisecond
	// falling is how long it falls; then it is lastPause.
	falling = 2400 * time.Millisecond
	// hush is how long the client must have been silent. It is more than a lull, in which it only seems to be.
	hush = 100 * time.Millisecond
	// often is the Pace of a client that asks all the time. When such a one is silent it has as many requests under way
	// as it may have, or has been told to go and ends the connection itself.
	often = 50 * time.Millisecond
)

// Silence is all that is known of a connection: for how long its two ends say nothing.
type Silence struct {
	// Client and Server are how long ago either last said something.
	Client, Server time.Duration
	// Pace is for how long the client has said nothing from one word to the next, on average since it has connected.
	Pace time.Duration
}

// Suffices tells whether the client seems to wait for no answer, so long after the parting began.
func (s Silence) Suffices(gone time.Duration) bool {
	switch {
	case s.Client < s.Server:
		return false
	case gone >= Patient:
		return s.Server >= lastPause
	case s.Pace < often:
		return s.Server >= longPause
	default:
		return s.Client >= hush && s.Server >= enoughPause(gone)
	}
}

// Asking tells whether the client is worth waiting for beyond Usual: it has spoken of late.
func (s Silence) Asking() bool { return s.Client < longPause }

func enoughPause(gone time.Duration) time.Duration {
	if gone >= falling {
		return lastPause
	}
	return max(shortPause, longPause*(falling-gone)/falling)
}

// Left counts the connections that are not closed yet, and those of them whose clients are Asking.
type Left struct{ All, Asking int }

// Over tells whether a parting that may last until Patient ends, so long after it began.
func (l Left) Over(gone time.Duration) bool {
	return l.All == 0 || l.Asking == 0 && gone >= Usual || gone >= Patient
}
