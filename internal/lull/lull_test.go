package lull

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
)

func TestGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waits := func(g *Gate) time.Duration {
			begun := time.Now()
			if over := g.Shut(); over != nil {
				<-over
			}
			return time.Since(begun)
		}
		var g Gate
		if open := waits(&g); open != 0 {
			t.Errorf("without a lull it takes %v", open)
		}
		g.Begin()
		time.AfterFunc(length/3, g.Begin)
		if first := waits(&g); first != length {
			t.Errorf("who came in the first of two lulls has waited for %v", first)
		}
		synctest.Wait()
		if second := waits(&g); second != length/3 {
			t.Errorf("the second lull goes on for %v after the first", second)
		}
		if after := waits(&g); after != 0 {
			t.Errorf("afterwards it takes %v", after)
		}
		g.End()
		g.Begin()
		time.AfterFunc(length/3, g.Begin)
		time.AfterFunc(length/2, g.End)
		if ended := waits(&g); ended != length/2 {
			t.Errorf("who came in the first of two lulls that were ended has waited for %v", ended)
		}
	})
}

func TestAwait(t *testing.T) {
	const ms, silent, refuses = time.Millisecond, time.Hour, -1
	type answers [3][2]time.Duration // of the servers, the first time that each is asked and the second
	for name, tc := range map[string]struct {
		answers answers
		want    time.Duration
		lulls   int // that go on at the end
	}{
		"all answer":           {answers{{ms}, {5 * ms}, {3 * ms}}, 5*ms + ebb, 3},
		"all are slow":         {answers{{300 * ms}, {305 * ms}, {301 * ms}}, 305*ms + ebb, 3},
		"one is late at first": {answers{{120 * ms, 2 * ms}, {ms, ms}, {ms, ms}}, 122*ms + ebb, 3},
		"one is always late":   {answers{{150 * ms, 150 * ms}, {ms, ms}, {ms, ms}}, 151*ms + stragglers + ebb, 3}, // its first still lasts
		"one is off":           {answers{{silent, silent}, {5 * ms, ms}, {3 * ms, ms}}, 4*ms + latecomers + ebb, 2},
		"one is off, and the others are slow at first": {answers{{silent}, {400 * ms, ms}, {400 * ms, ms}}, patience + ms + ebb, 2},
		"one refuses at once":                          {answers{{refuses}, {50 * ms}, {50 * ms}}, 50*ms + ebb, 2},
		"all refuse":                                   {answers{{refuses}, {refuses}, {refuses}}, 0, 0},
		"all are off":                                  {answers{{silent}, {silent}, {silent}}, patience, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				spec, err := cluster.NewApart("demo", 0, 3, 0)
				if err != nil {
					t.Fatal(err)
				}
				var asked [3]int
				var gates [3]Gate
				begun := time.Now()
				end := Await(t.Context(), spec, func(ctx context.Context, n cluster.Node, o Order) error {
					i := slices.Index([]string{"cp1", "cp2", "cp3"}, n.Name)
					if o == End {
						gates[i].End()
						return nil
					}
					takes := tc.answers[i][asked[i]]
					if asked[i]++; takes == refuses {
						return errors.New("no")
					}
					select {
					case <-ctx.Done():
					case <-time.After(takes):
						gates[i].Begin()
					}
					return ctx.Err()
				})
				if took := time.Since(begun); took != tc.want {
					t.Errorf("it took %v, want %v", took, tc.want)
				}
				if got := shut(gates[:]); got != tc.lulls {
					t.Errorf("%d balancers are in a lull, want %d", got, tc.lulls)
				}
				if end(); shut(gates[:]) > 0 {
					t.Error("a lull goes on after its end")
				}
			})
		})
	}
}

// TestQuickWorkerCutsNoServerShort: servers are the busy ones, and theirs are the lulls that count.
func TestQuickWorkerCutsNoServerShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		spec, err := cluster.NewApart("demo", 0, 3, 1)
		if err != nil {
			t.Fatal(err)
		}
		var gates [4]Gate
		Await(t.Context(), spec, func(ctx context.Context, n cluster.Node, _ Order) error {
			takes := 300 * time.Millisecond
			if n.Role == cluster.RoleWorker {
				takes = time.Millisecond
			}
			select {
			case <-ctx.Done():
			case <-time.After(takes):
				gates[slices.Index([]string{"cp1", "cp2", "cp3", "w1"}, n.Name)].Begin()
			}
			return ctx.Err()
		})
		if got := shut(gates[:3]); got != 3 {
			t.Errorf("%d of three servers are in a lull", got)
		}
	})
}

// TestEndDoesNotWaitForTheSilent beyond the time at which their lulls end anyway.
func TestEndDoesNotWaitForTheSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		spec, err := cluster.NewApart("demo", 0, 3, 0)
		if err != nil {
			t.Fatal(err)
		}
		end := Await(t.Context(), spec, func(ctx context.Context, _ cluster.Node, o Order) error {
			if o == End {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		begun := time.Now()
		if end(); time.Since(begun) != length {
			t.Errorf("it took %v", time.Since(begun))
		}
	})
}

func shut(gates []Gate) (n int) {
	for i := range gates {
		if gates[i].Shut() != nil {
			n++
		}
	}
	return n
}

func TestWhoIsAsked(t *testing.T) {
	for workers, want := range map[int]int{0: 3, 2: 5, 32: 35, 33: 3} {
		synctest.Test(t, func(t *testing.T) {
			spec, err := cluster.NewApart("demo", 3, 3, workers)
			if err != nil {
				t.Fatal(err)
			}
			spec.Spec.Endpoint.Type = cluster.EndpointLocal
			var asked atomic.Int64
			Await(t.Context(), spec, func(context.Context, cluster.Node, Order) error {
				asked.Add(1)
				return nil
			})
			if got := int(asked.Load()); got != want {
				t.Errorf("with %d workers %d nodes are asked, want %d", workers, got, want)
			}
		})
	}
}
