// Package loop has the timing that the background loops of a gateway share: triggers, pauses and shutdown.
package loop

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

const (
	// Upkeep is the interval of expiry checks. Certificates have hours of tolerance.
	Upkeep = time.Minute
	// Retry is the pause after a failure such as a full disk.
	Retry = 5 * time.Second
	// Debounce merges a burst of events into one pass.
	Debounce = 20 * time.Millisecond
)

// ErrClosed is overlay.ErrClosed.
var ErrClosed = fmt.Errorf("mesh is closed: %w", net.ErrClosed)

// Closed returns ErrClosed if stopped is closed, else nil.
func Closed(stopped <-chan struct{}) error {
	select {
	case <-stopped:
		return ErrClosed
	default:
		return nil
	}
}

// Trigger wakes the loop that receives from it. Events that arrive before the loop runs cause one pass.
type Trigger chan struct{}

// NewTrigger returns a Trigger that has not fired.
func NewTrigger() Trigger { return make(Trigger, 1) }

// Fire wakes the loop. It never blocks, so it may be called under any lock.
func (t Trigger) Fire() {
	select {
	case t <- struct{}{}:
	default:
	}
}

// Wait waits for an event, and reports whether ctx is still live.
func (t Trigger) Wait(ctx context.Context) bool {
	select {
	case <-ctx.Done():
	case <-t:
	}
	return ctx.Err() == nil
}

// Clear discards the events so far. A loop calls it before a pass that covers those events.
func (t Trigger) Clear() {
	select {
	case <-t:
	default:
	}
}

// Sleep sleeps for d or until ctx ends, and reports whether ctx is still live. It is meant as the condition of a loop.
func Sleep(ctx context.Context, d time.Duration) bool { return sleep.For(ctx, d) == nil }

// Coarse returns a pause near d that ends at a full second. Loops that poll use it, so that an idle gateway wakes up
// once for all of them, as with round_jiffies in Linux.
func Coarse(d time.Duration) time.Duration {
	now := time.Now()
	if pause := now.Add(d).Round(time.Second).Sub(now); pause > 0 {
		return pause
	}
	return now.Truncate(time.Second).Add(time.Second).Sub(now)
}

// scaleAbove is the number of gateways up to which a pass over all of them costs next to nothing.
const scaleAbove = 200

// Scale lengthens the interval of a pass over all gateways, so that its CPU cost does not grow with the mesh.
func Scale(d time.Duration, gateways int) time.Duration {
	return max(d, d*time.Duration(gateways)/scaleAbove)
}

// PerGateway returns a time of each for every gateway of a mesh, but at least shortest and at most longest.
func PerGateway(gateways int, each, shortest, longest time.Duration) time.Duration {
	return max(shortest, min(time.Duration(gateways)*each, longest))
}
