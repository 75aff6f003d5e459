package parting

import "time"

const (
	// young is the most that a connection without GOAWAY can be old when the listener is found closed: net/http
	// itself closes one whose handshake has taken over 5 s, counted in whole seconds, and the next check may be half a second away.
	young = 7 * time.Second
	// settled is when a GOAWAY has reached its client as a rule. Who asks on because it comes later is taken for untold.
	settled = 200 * time.Millisecond
	// enoughWords are more than a client says for other reasons, as to give up a request.
	enoughWords = 5
	// A refusal takes some 250 bytes, and a request is one word or two. Who only confirms what it gets
	// (WINDOW_UPDATE, RFC 9113, 6.9) does so for 4 KiB at least.
	leastPerWord, mostPerWord = 64, 2 << 10
)

// Tally is how often the client of a connection has said something, and how many bytes its server has.
type Tally struct {
	Words int64
	Bytes uint64
}

// Hearing finds out whether a client has missed the GOAWAY of an API server that stops. That goes to those who have
// finished their TLS handshake as the listener closes; to others every answer is a 503, so they have nothing to lose.
// It is for one connection. The zero value is ready, and not safe for concurrent use.
type Hearing struct {
	begun bool
	from  Tally
}

// Untold is to be asked again and again while the API server has not listened for gone. It tells whether the client goes on
// asking, and gets short answers. The connection is age old.
func (h *Hearing) Untold(gone, age time.Duration, now Tally) bool {
	if before := age - gone; before < 0 || before >= young || gone < settled {
		return false
	}
	if !h.begun {
		h.begun, h.from = true, now
	}
	words, bytes := float64(now.Words-h.from.Words), float64(now.Bytes-h.from.Bytes)
	return words >= enoughWords && bytes >= words*leastPerWord && bytes < words*mostPerWord
}
