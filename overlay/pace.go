package overlay

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// What is spent on applying is bounded while changes come without end, as when a whole mesh
// starts: each application looks at all gateways, and costs the more the more there are. The
// first change after a pause is applied at once.
const (
	applyShare    = time.Millisecond // of pause for each gateway
	maxApplyPause = 250 * time.Millisecond
	applyBurst    = 6 // applications in a row whose pause is cut to maxApplyPause
	longestPause  = 3 * time.Second
)

// putOffFor is how long the end of paths that carry nothing may wait to be applied. When a large
// mesh is cut, they end one after the other for minutes.
const putOffFor = 10 * time.Second

// pace is the pause between two applications.
type pace struct {
	haste chan struct{} // capacity 1: a route has to move
	limit *rate.Limiter

	behind atomic.Bool   // something was put off since the last application
	later  chan struct{} // capacity 1: behind became true
}

func newPace() *pace {
	return &pace{haste: make(chan struct{}, 1), limit: rate.NewLimiter(rate.Inf, applyBurst), later: make(chan struct{}, 1)}
}

// putOff asks for an application within putOffFor.
func (p *pace) putOff() {
	if !p.behind.Swap(true) {
		wake(p.later)
	}
}

func (p *pace) wait(ctx context.Context, gateways int) {
	pause := time.Duration(gateways) * applyShare
	if pause > maxApplyPause {
		pause = min(paced(pause, gateways), longestPause)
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

// used is told of packets to a gateway. If its end was put off, it is missed after all.
func (c *control) used(id GatewayID) {
	if c.pace.behind.Load() && !c.roster.answers(id) {
		wake(c.dirty)
		wake(c.pace.haste)
	}
}
