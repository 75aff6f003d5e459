// Package pause is time.Sleep for who has a context.
package pause

import (
	"context"
	"time"
)

// For blocks for d, or until ctx ends. It tells whether ctx goes on.
func For(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
