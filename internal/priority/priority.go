// Package priority has machines of a lab stand back where processors are short, without starving them. A server is
// busiest when its etcd has lost the others; on a computer of its own that would cost the rest nothing (ADR 0052).
package priority

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// turn is the time from one look to the next, and so about the longest that a machine goes without a processor.
	turn = 100 * time.Millisecond
	// least is the processor time that a machine must have had in one turn to stand back in the next.
	least = 10 * time.Millisecond
)

// Group is the processes of one machine, as host.Cgroup has them. Errors are no reason for anything: the machine
// is off, or the kernel has no idle groups, and the lab works without.
type Group interface {
	CPU() (time.Duration, error)
	SetIdle(idle bool) error
}

// Keeper has machines stand back, and come forward again. It has one worker (Run).
type Keeper struct {
	group   func(machine string) Group
	changed chan struct{}

	mu  sync.Mutex
	low []string
}

// New makes a keeper. group must not wait for a machine, which may be waiting for its turn.
func New(group func(machine string) Group) *Keeper {
	return &Keeper{group: group, changed: make(chan struct{}, 1)}
}

// Lower names all machines that stand back from the next turn on, each once. It keeps the slice, does not
// block, and may be called from anywhere.
func (k *Keeper) Lower(machines []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.low = machines
	select {
	case k.changed <- struct{}{}:
	default: // it will look
	}
}

func (k *Keeper) lowered() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.low
}

// Run blocks until ctx ends, and leaves no machine idle. It sleeps while none stands back.
func (k *Keeper) Run(ctx context.Context) {
	used := map[string]time.Duration{}
	defer k.look(used, nil)
	for {
		k.look(used, k.lowered())
		changed, next := k.changed, (<-chan time.Time)(nil)
		if len(used) > 0 { // what is used is compared with a whole turn
			changed, next = nil, time.After(turn)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-next:
		}
	}
}

// look begins a turn. used is the processor time of those that were low at the last look, and is brought up to date.
func (k *Keeper) look(used map[string]time.Duration, low []string) {
	for machine := range used {
		if !slices.Contains(low, machine) {
			_ = k.group(machine).SetIdle(false) // see Group
			delete(used, machine)
		}
	}
	for _, machine := range low {
		group := k.group(machine)
		before, known := used[machine]
		used[machine], _ = group.CPU() // 0 with an error
		_ = group.SetIdle(known && used[machine]-before >= least)
	}
}
