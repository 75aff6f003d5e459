//go:build lab

package lab_test

import (
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"kuorum/internal/testnet"
)

// contested is how long two servers that are of one side may both have the virtual IP. Where only a third hears both
// that takes six advertisements (ADR 0053), and a balancer that was killed leaves the address to its successor to remove.
const contested = 2 * time.Second

// tenure is a time in which a machine had the virtual IP on its link.
type tenure struct {
	machine  string
	from, to time.Time
}

// tenures are all since they were first asked for, as the machines' kernels tell of them.
type tenures struct {
	mu    sync.Mutex
	since map[string]time.Time // of those that have it now
	past  []tenure
}

// watchHolders follows machines, which must stay on, until the test ends.
func (l *lab) watchHolders(t *testing.T, among ...string) *tenures {
	t.Helper()
	all := &tenures{since: map[string]time.Time{}}
	for _, name := range among {
		monitor := testnet.Talk(t, exec.CommandContext(t.Context(), "nsenter", "-t", strconv.Itoa(l.machine(t, name).PID), "-n", "ip", "-4", "-oneline", "monitor", "address"))
		if len(l.holders(t, name)) > 0 {
			all.came(name)
		}
		go func() {
			for line := range monitor.Lines {
				switch {
				case !strings.Contains(line, " eth0 ") || !strings.Contains(line, virtualIP+"/"):
				case strings.HasPrefix(line, "Deleted"):
					all.went(name)
				default:
					all.came(name)
				}
			}
		}()
	}
	return all
}

func (ts *tenures) came(machine string) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if _, has := ts.since[machine]; !has { // a holder takes it again each second
		ts.since[machine] = time.Now()
	}
}

func (ts *tenures) went(machine string) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if from, had := ts.since[machine]; had {
		ts.past = append(ts.past, tenure{machine, from, time.Now()})
		delete(ts.since, machine)
	}
}

// of are those of some machines, up to now.
func (ts *tenures) of(machines []string) []tenure {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	all := slices.Clone(ts.past)
	for machine, from := range ts.since {
		all = append(all, tenure{machine, from, time.Now()})
	}
	return slices.DeleteFunc(all, func(one tenure) bool { return !slices.Contains(machines, one.machine) })
}

// oneAtATime fails if two machines of a side have had the address together for longer than it takes to settle that.
func (ts *tenures) oneAtATime(t *testing.T, side ...string) {
	t.Helper()
	all, longest := ts.of(side), time.Duration(0)
	if len(all) == 0 {
		t.Errorf("none of %q was seen to have the virtual IP", side)
	}
	for i, a := range all {
		for _, b := range all[:i] {
			both := min(a.to.Sub(a.from), a.to.Sub(b.from), b.to.Sub(a.from), b.to.Sub(b.from))
			if both > contested {
				t.Errorf("%s and %s have both had the virtual IP for %v", a.machine, b.machine, both)
			}
			longest = max(longest, both)
		}
	}
	t.Logf("of %q %d have had the virtual IP, two together for %v at most", side, len(all), longest.Round(time.Millisecond))
}
