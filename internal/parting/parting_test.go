package parting

import (
	"testing"
	"time"
)

const ms = time.Millisecond

func TestSuffices(t *testing.T) {
	tests := map[string]struct {
		Silence
		from time.Duration // since when it does; beyond Longest: never
	}{
		"both are silent for long":                            {Silence{Client: time.Minute, Server: time.Second, Pace: time.Second}, 0},
		"an answer half a second ago":                         {Silence{Client: time.Second, Server: 500 * ms, Pace: time.Second}, 1200 * ms},
		"a watch that tells much":                             {Silence{Client: time.Second, Server: 5 * ms, Pace: time.Second}, 2400 * ms},
		"a client that has just asked":                        {Silence{Client: 30 * ms, Server: 25 * ms, Pace: time.Second}, Patient},
		"a client whose words wait out a lull":                {Silence{Client: 90 * ms, Server: 80 * ms, Pace: time.Second}, Patient},
		"one that asks often, and has all its streams in use": {Silence{Client: 900 * ms, Server: 500 * ms, Pace: 10 * ms}, Patient},
		"one that asked often, and has gone":                  {Silence{Client: 2 * time.Second, Server: time.Second, Pace: 10 * ms}, 0},
		"an answer that is still coming":                      {Silence{Client: time.Second, Server: ms, Pace: time.Second}, time.Hour},
		"a client that was the last to say a word":            {Silence{Client: time.Minute, Server: time.Minute + ms, Pace: time.Second}, time.Hour},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			for gone := time.Duration(0); gone <= Longest; gone += 10 * ms {
				if got := tt.Suffices(gone); got != (gone >= tt.from) {
					t.Fatalf("after %v it is %t", gone, got)
				}
			}
		})
	}
}

func TestUntold(t *testing.T) {
	const look, never = 100 * ms, time.Hour
	tests := map[string]struct {
		before time.Duration // the listener was found closed, it has connected
		each   Tally         // from one look to the next
		until  time.Duration // it goes on so
		from   time.Duration
	}{
		"it asks all the time, and is refused": {500 * ms, Tally{20, 5000}, never, 300 * ms},
		"it writes now and then":               {500 * ms, Tally{2, 250}, never, 500 * ms},
		"its handshake has taken seconds":      {5 * time.Second, Tally{20, 5000}, never, 300 * ms},
		"its GOAWAY is late":                   {500 * ms, Tally{20, 5000}, 200 * ms, never},
		"it confirms what it gets":             {500 * ms, Tally{3, 3 << 12}, never, never},
		"it gives up its requests":             {500 * ms, Tally{10, 0}, never, never},
		"it only listens":                      {500 * ms, Tally{0, 500}, never, never},
		"it has been connected for long":       {time.Minute, Tally{20, 5000}, never, never},
		"its server has started again":         {-time.Second, Tally{20, 5000}, never, never},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var h Hearing
			now := Tally{3, 4000}
			for gone := time.Duration(0); gone <= Usual; gone += look {
				if got := h.Untold(gone, tt.before+gone, now); got != (gone >= tt.from) {
					t.Fatalf("after %v it is %t", gone, got)
				}
				if gone < tt.until {
					now = Tally{now.Words + tt.each.Words, now.Bytes + tt.each.Bytes}
				}
			}
		})
	}
}

func TestOver(t *testing.T) {
	for left, from := range map[Left]time.Duration{{}: 0, {All: 2}: Usual, {All: 2, Asking: 1}: Patient} {
		if !left.Over(from) || from > 0 && left.Over(from-ms) {
			t.Errorf("with %+v it does not end after %v", left, from)
		}
	}
}
