package overlay

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

// What is spent on applying is bounded while changes come without end, as when a whole mesh
// starts: each application looks at all gateways, and costs the more the more there are. The
// first change after a pause is applied at once.
const (
	applyShare    = time.Millisecond // of pause for each gateway
	maxApplyPause = 250 * time.Millisecond
	applyBurst    = 12 // applications in a row whose pause is cut to maxApplyPause
)

// pace is the pause between two applications.
type pace struct {
	haste chan struct{} // capacity 1: a route has to move
	limit *rate.Limiter
}

func newPace() pace { return pace{make(chan struct{}, 1), rate.NewLimiter(rate.Inf, applyBurst)} }

func (p pace) wait(ctx context.Context, gateways int) {
	pause := time.Duration(gateways) * applyShare
	if pause > maxApplyPause {
		if p.limit.SetLimit(rate.Every(pause)); p.limit.Allow() {
			pause = maxApplyPause
		}
	}
	select {
	case <-ctx.Done():
	case <-p.haste:
		sleep(ctx, min(pause, 2*settle))
	case <-time.After(pause):
	}
}
