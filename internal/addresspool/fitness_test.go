package addresspool

import (
	"context"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/vrrp"
)

// TestWatch has something work from the third second to the thirtieth, but for a restart of five.
func TestWatch(t *testing.T) {
	for name, tc := range map[string]struct {
		see  func(works bool) sight
		want map[int]fitness // by the second of the change
	}{
		"kube-proxy": {
			func(works bool) sight { return sight{healthy: works, hasAPI: true} },
			map[int]fitness{3: fit, 39: unfit},
		},
		"the API of the holder": {
			func(works bool) sight { return sight{healthy: true, hasAPI: works, holds: true} },
			map[int]fitness{0: outdated, 3: fit, 39: outdated},
		},
		"the kernel of the holder": {
			func(works bool) sight { return sight{healthy: true, hasAPI: true, refused: !works, holds: true} },
			map[int]fitness{0: outdated, 3: fit, 39: outdated},
		},
		"the API of another node": {
			func(works bool) sight { return sight{healthy: true, hasAPI: works} },
			map[int]fitness{0: outdated, 24: fit, 30: outdated},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			start, told := time.Now(), map[int]fitness{}
			second := func() int { return int(time.Since(start).Seconds()) }
			see := func() sight { return tc.see(second() >= 3 && second() < 10 || second() >= 15 && second() < 30) }
			watch(ctx, see, func(f fitness) { told[second()] = f })
			if diff := cmp.Diff(tc.want, told); diff != "" {
				t.Errorf("%s (-want +got):\n%s", name, diff)
			}
		})
	}
}

// TestAPIThatFailsForAllMovesNothing: however it comes and goes, and whichever of two nodes learns of it up to 9 s
// before the other, none is fit while the holder is not.
func TestAPIThatFailsForAllMovesNothing(t *testing.T) {
	const mostLate = 9
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 0))
		failed := make([]bool, 300) // by the second
		for i := 2 * mostLate; i < len(failed); i++ {
			failed[i] = failed[i-1] != (random.IntN(10) == 0)
		}
		var holder, other checkups
		holderLate, otherLate := random.IntN(mostLate+1), random.IntN(mostLate+1)
		for second := mostLate; second < len(failed); second++ {
			now := time.Unix(int64(second), 0)
			held := holder.judge(now, sight{healthy: true, hasAPI: !failed[second-holderLate], holds: true})
			if other.judge(now, sight{healthy: true, hasAPI: !failed[second-otherLate]}) == fit && held != fit {
				t.Fatalf("seed %d: the addresses move in second %d", seed, second)
			}
		}
	}
}

// TestOldRulesAreBetterThanNone: a node that has started while there is no API has none.
func TestOldRulesAreBetterThanNone(t *testing.T) {
	old, _ := outdated.rank(vrrp.MinPriority)
	if none, impaired := unfit.rank(vrrp.MaxPriority); !impaired || none >= old {
		t.Errorf("without rules a node has priority %d (impaired: %v), with old ones %d", none, impaired, old)
	}
}

// TestWhoWasNeededKeepsThem: without an API all step in for a holder without rules. Those who were too late are fit until
// their next look, and must not take the addresses once more.
func TestWhoWasNeededKeepsThem(t *testing.T) {
	var c checkups
	start := time.Unix(0, 0)
	c.judge(start, sight{healthy: true, needed: true})
	holding := sight{healthy: true, holds: true}
	if soon, later := c.judge(start.Add(3*look), holding), c.judge(start.Add(stale), holding); soon != fit || later != outdated {
		t.Errorf("at first: %s; later: %s", soon, later)
	}
}

// TestWhoWasCutOffStaysOutdated: it hears no holder, and takes the addresses. When it is back it must yield to the one that has the clients.
func TestWhoWasCutOffStaysOutdated(t *testing.T) {
	var c checkups
	start := time.Unix(0, 0)
	c.judge(start, sight{healthy: true, hasAPI: true})
	c.judge(start.Add(look), sight{healthy: true})
	if is := c.judge(start.Add(3*look), sight{healthy: true, holds: true}); is != outdated {
		t.Errorf("it says: %s", is)
	}
}
