package pause

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestFor(t *testing.T) {
	for name, c := range map[string]struct {
		left, pause, takes time.Duration
		goesOn             bool
	}{
		"all of it":           {time.Hour, time.Second, time.Second, true},
		"cut short":           {time.Second, time.Hour, time.Second, false},
		"none":                {time.Hour, -time.Second, 0, true},
		"none, after the end": {0, 0, 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), c.left)
			defer cancel()
			begun := time.Now()
			if got := For(ctx, c.pause); got != c.goesOn || time.Since(begun) != c.takes {
				t.Errorf("%s: %v after %v", name, got, time.Since(begun))
			}
		})
	}
}
