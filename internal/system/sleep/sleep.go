// Package sleep has a sleep that a context can cancel.
package sleep

import (
	"context"
	"time"
)

// For waits for d or until ctx ends. It returns nil if ctx has not ended, and the cause of ctx otherwise.
func For(ctx context.Context, d time.Duration) error {
	if d > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	return context.Cause(ctx)
}
