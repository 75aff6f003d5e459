package heap

import (
	"testing"
	"time"
)

const mib = 1 << 20

func TestWhenToTrim(t *testing.T) {
	start := time.Now()
	for name, c := range map[string]struct {
		room, held, allocated uint64 // MiB; it held 100 after the last trim
		since                 time.Duration
		want                  bool
	}{
		"it has hardly grown":              {held: 110, since: lookEvery},
		"it has grown":                     {held: 111, since: lookEvery, want: true},
		"the last trim was long ago":       {held: 100, since: trimAnyway, want: true},
		"it is busy, and has no room":      {held: 150, allocated: 500, since: lookEvery, want: true},
		"it fills its room":                {room: 200, held: 150, allocated: 50, since: lookEvery},
		"it has filled it for long":        {room: 200, held: 300, allocated: 500, since: time.Hour},
		"its room is full, and it is calm": {room: 200, held: 300, allocated: 49, since: lookEvery, want: true},
	} {
		now := sample{at: start.Add(c.since), held: c.held * mib, allocated: (1000 + c.allocated) * mib}
		h := history{room: c.room * mib, trimmed: sample{at: start, held: 100 * mib}, last: sample{at: now.at.Add(-lookEvery), allocated: 1000 * mib}}
		if got := h.due(now); got != c.want {
			t.Errorf("%s: a trim is due: %t", name, got)
		}
	}
}

func TestWhatAStartLeavesIsTrimmed(t *testing.T) {
	h := history{room: 200 * mib, last: measure()}
	if !h.due(sample{at: h.last.at.Add(lookEvery), held: 150 * mib, allocated: 1000 * mib}) {
		t.Error("the first trim waits until the program is calm")
	}
}

func TestRoomIsNoMultiple(t *testing.T) {
	for _, c := range []struct {
		room, live uint64
		want       int
	}{{0, 100, 50}, {200, 0, 300}, {200, 10, 300}, {200, 100, 200}, {200, 200, 100}, {200, 4000, 50}} {
		h := history{room: c.room * mib, gogc: 50, last: sample{live: c.live * mib}}
		if got := h.percent(); got != c.want {
			t.Errorf("with room for %d MiB beside %d, GOGC is %d, want %d", c.room, c.live, got, c.want)
		}
	}
}
