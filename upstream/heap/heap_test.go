package heap

import (
	"testing"
	"testing/synctest"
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
		h := history{room: c.room * mib, trimmed: sample{at: start, held: 100 * mib}}
		if got := h.due(sample{at: now.at.Add(-10 * time.Second), allocated: 1000 * mib}, now); got != c.want {
			t.Errorf("%s: a trim is due: %t", name, got)
		}
	}
}

// TestBusyIsOfTheMoment: a trim that met the first seconds of a load took up to 5 s, and kept requests waiting for 0.5.
func TestBusyIsOfTheMoment(t *testing.T) {
	const perSecond = 25 * mib
	for name, c := range map[string]struct {
		from, until time.Duration // it works
		want        bool
	}{
		"work has just begun": {lookEvery - 500*time.Millisecond, time.Hour, false},
		"work is just over":   {0, lookEvery - time.Second, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			h := history{room: 200 * mib, trimmed: sample{at: start, held: 100 * mib}}
			before, now := watch(lookEvery, func() sample {
				worked := max(min(time.Since(start), c.until)-c.from, 0)
				return sample{at: time.Now(), held: 300 * mib, allocated: uint64(worked.Seconds() * perSecond)}
			})
			if got := h.due(before, now); got != c.want || time.Since(start) != lookEvery {
				t.Errorf("%s: after %v a trim is due: %t", name, time.Since(start), got)
			}
		})
	}
}

// TestWhatAStartLeavesIsTrimmed, but not under the load that a server meets when it returns to a cluster.
func TestWhatAStartLeavesIsTrimmed(t *testing.T) {
	h, before := history{room: 200 * mib}, sample{at: time.Now()}
	for allocated, want := range map[uint64]bool{1: true, 25: false} {
		if got := h.due(before, sample{at: before.at.Add(time.Second), held: 150 * mib, allocated: allocated * mib}); got != want {
			t.Errorf("at %d MiB a second the first trim is due: %t", allocated, got)
		}
	}
}

func TestRoomIsNoMultiple(t *testing.T) {
	for _, c := range []struct {
		room, live uint64
		want       int
	}{{0, 100, 50}, {200, 0, 300}, {200, 10, 300}, {200, 100, 200}, {200, 200, 100}, {200, 4000, 50}} {
		h := history{room: c.room * mib, gogc: 50}
		if got := h.percent(c.live * mib); got != c.want {
			t.Errorf("with room for %d MiB beside %d, GOGC is %d, want %d", c.room, c.live, got, c.want)
		}
	}
}
