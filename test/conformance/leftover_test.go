package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// TestSettleWaitsWhileLeftoversShrink: 10,000 Services go in a quarter of an hour. Of their rules so many stay.
func TestSettleWaitsWhileLeftoversShrink(t *testing.T) {
	for stay, longest := range map[int]time.Duration{0: 17 * time.Minute, 1: 22 * time.Minute, 10000: 6 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			_, err := settle(t.Context(), baseline{Machines: map[string]inventory{"w1": {Rules: 100}}}, func(context.Context) (map[string]inventory, error) {
				return map[string]inventory{"w1": {Rules: 100 + max(stay, 10000-10*int(time.Since(begun).Seconds()))}}, nil
			})
			if took := time.Since(begun); (err == nil) != (stay == 0) || took > longest {
				t.Errorf("when %d stay it says after %v: %v", stay, took, err)
			}
		})
	}
}
