// Package heap lets the upstream programs of a lab give memory back that they need no more, and have more of it
// while they work (ADR 0046). It is for the main programs in the directories beside it.
package heap

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"time"
)

const (
	// lookEvery is the least time between two trims.
	lookEvery = 10 * time.Second
	// restFactor keeps trimming to a fiftieth of the time on a computer that is slow or busy.
	restFactor = 50
	// slack is the part of its size by which a program may grow before it is trimmed: a tenth.
	slack = 10
	// trimAnyway is for what was in use at the last trim, and is garbage now. It costs no collection more:
	// the runtime makes one after two minutes without any.
	trimAnyway = 110 * time.Second
	// fillsWithin is how soon a program that is busy would fill its room.
	fillsWithin = 40 * time.Second
	// glance is for how long a program is watched to tell whether it is busy. By the whole time since the last look
	// it would seem calm as work begins, and busy when that is over.
	glance = time.Second
)

// Trim collects garbage whenever the program has grown, and gives what that frees back to the kernel. A small
// GOGC keeps a heap as small, but collects as often as the program fills its slack: fifty times while an API
// server starts. It returns at once where KUORUM_TRIM_HEAP is not set, and else never.
//
// From 10 s after its start a program may have as many MiB of garbage as KUORUM_HEAP_ROOM says, if GOGC allows less. It is
// not trimmed while it is busy filling them.
func Trim() {
	if os.Getenv("KUORUM_TRIM_HEAP") == "" {
		return
	}
	mib, _ := strconv.ParseUint(os.Getenv("KUORUM_HEAP_ROOM"), 10, 32) // no number: no room
	h := history{room: mib << 20, gogc: measure().gogc}
	for rest := lookEvery; ; {
		before, now := watch(rest, measure)
		if h.due(before, now) {
			debug.FreeOSMemory()
			h.trimmed = measure()
		}
		debug.SetGCPercent(h.percent(now.live))
		rest = max(lookEvery, restFactor*time.Since(now.at))
	}
}

// watch blocks for rest, and returns the heap as it was a glance before the end of that, and at the end.
func watch(rest time.Duration, measure func() sample) (before, now sample) {
	<-time.After(rest - glance)
	before = measure()
	<-time.After(glance)
	return before, measure()
}

// sample is the heap at a moment, in bytes.
type sample struct {
	at        time.Time
	held      uint64 // of the kernel's memory, by the Go runtime
	live      uint64 // after the last collection
	allocated uint64 // since the start
	gogc      uint64 // in per cent
}

func measure() sample {
	s := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"},
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/gogc:percent"},
	}
	metrics.Read(s)
	value := func(i int) uint64 { return s[i].Value.Uint64() }
	return sample{at: time.Now(), held: value(0) - value(1), live: value(2), allocated: value(3), gogc: value(4)}
}

// history decides by the samples of one program.
type history struct {
	room    uint64 // bytes
	gogc    uint64 // that it was started with
	trimmed sample // right after the last trim; zero before the first
}

// due tells whether to trim now. A busy program would keep its clients waiting, and have its pages back within seconds.
func (h history) due(before, now sample) bool {
	rate := float64(now.allocated-before.allocated) / now.at.Sub(before.at).Seconds()
	if h.room > 0 && rate*fillsWithin.Seconds() >= float64(h.room) {
		return false
	}
	return now.held > h.trimmed.held+h.trimmed.held/slack || now.at.Sub(h.trimmed.at) >= trimAnyway
}

// percent is the GOGC that leaves the room to a heap of which so many bytes live. It is never more than 300: the heap
// may be far larger by the next look.
func (h history) percent(live uint64) int {
	return int(max(h.gogc, min(100*h.room/max(live, 1), 300)))
}
