// Package heap lets the upstream programs of a lab give memory back that they need no more (ADR 0046). It is
// for the main programs in the directories beside it.
package heap

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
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
)

// Trim collects garbage whenever the program has grown, and gives what that frees back to the kernel. A small
// GOGC keeps a heap as small, but collects as often as the program fills its slack: fifty times while an API
// server starts. It returns at once where KUORUM_TRIM_HEAP is not set, and else never.
func Trim() {
	if os.Getenv("KUORUM_TRIM_HEAP") == "" {
		return
	}
	var trimmed uint64
	var last time.Time
	for rest := lookEvery; ; {
		now := <-time.After(rest)
		if held() > trimmed+trimmed/slack || now.Sub(last) >= trimAnyway {
			debug.FreeOSMemory()
			trimmed, last = held(), now
		}
		rest = max(lookEvery, restFactor*time.Since(now))
	}
}

// held is how many bytes of the kernel's memory the Go runtime has.
func held() uint64 {
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() - samples[1].Value.Uint64()
}
