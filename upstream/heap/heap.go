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
	// trimEvery bounds what trimming costs: a collection takes an API server a fifth of a second.
	trimEvery = 10 * time.Second
	// slack is the part of its size by which a program may grow before it is trimmed: a tenth.
	slack = 10
)

// Trim collects garbage whenever the program has grown, and gives what that frees back to the kernel. A small
// GOGC keeps a heap as small, but collects as often as the program fills its slack: fifty times while an API
// server starts. It returns at once where KUORUM_TRIM_HEAP is not set, and else never.
func Trim() {
	if os.Getenv("KUORUM_TRIM_HEAP") == "" {
		return
	}
	var trimmed uint64
	for range time.Tick(trimEvery) {
		if held() > trimmed+trimmed/slack {
			debug.FreeOSMemory()
			trimmed = held()
		}
	}
}

// held is how many bytes of the kernel's memory the Go runtime has.
func held() uint64 {
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() - samples[1].Value.Uint64()
}
