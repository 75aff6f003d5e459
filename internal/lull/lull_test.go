package lull

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
)

func TestGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waits := func(g *Gate) time.Duration {
			begun := time.Now()
			g.Pass()
			return time.Since(begun)
		}
		var g Gate
		if none, open := waits(nil), waits(&g); none != 0 || open != 0 {
			t.Errorf("without a lull it takes %v and %v", none, open)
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
	})
}

func TestAwait(t *testing.T) {
	const ms, silent, refuses = time.Millisecond, time.Hour, -1
	for name, tc := range map[string]struct {
		endpoint cluster.EndpointType
		answers  [3]time.Duration // of the servers
		want     time.Duration
	}{
		"all answer":           {cluster.EndpointVIP, [3]time.Duration{ms, 5 * ms, 3 * ms}, 5*ms + ebb},
		"all are slow":         {cluster.EndpointVIP, [3]time.Duration{300 * ms, 305 * ms, 301 * ms}, 305*ms + ebb},
		"one is off":           {cluster.EndpointVIP, [3]time.Duration{silent, 5 * ms, 3 * ms}, 3*ms + stragglers + ebb},
		"one refuses at once":  {cluster.EndpointVIP, [3]time.Duration{refuses, 50 * ms, 50 * ms}, 50*ms + ebb},
		"all refuse":           {cluster.EndpointVIP, [3]time.Duration{refuses, refuses, refuses}, 0},
		"all are off":          {cluster.EndpointVIP, [3]time.Duration{silent, silent, silent}, patience},
		"balancers are others": {cluster.EndpointHAProxy, [3]time.Duration{ms, ms, ms}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				spec, err := cluster.NewApart("demo", 0, 3, 1)
				if err != nil {
					t.Fatal(err)
				}
				spec.Spec.Endpoint.Type = tc.endpoint
				answers := map[string]time.Duration{"cp1": tc.answers[0], "cp2": tc.answers[1], "cp3": tc.answers[2]}
				begun := time.Now()
				Await(t.Context(), spec, func(ctx context.Context, n cluster.Node) error {
					if answers[n.Name] == refuses {
						return errors.New("no")
					}
					select {
					case <-ctx.Done():
					case <-time.After(answers[n.Name]):
					}
					return ctx.Err()
				})
				if took := time.Since(begun); took != tc.want {
					t.Errorf("it took %v, want %v", took, tc.want)
				}
			})
		})
	}
}
