package loop

import (
	"context"
	"sync"
	"time"
)

const (
	// IdleInterval is the time between two wake-ups that the loops of an idle gateway share.
	IdleInterval = 5 * time.Second
	// IdleAfter is the time without traffic or a change after which a gateway is idle. It exceeds the 25 s between
	// two reports of traffic on a path.
	IdleAfter = 30 * time.Second
	// pollPerGateway lengthens a short pause in a large mesh, up to IdleInterval. See Poll.
	pollPerGateway = 50 * time.Millisecond
	// idlePerGateway lengthens the pause of an idle loop in a large mesh, up to Upkeep, because most passes visit all gateways.
	idlePerGateway = 300 * time.Millisecond
	// slackFactor multiplies Slack for a loop that polls, because there are a dozen such loops.
	slackFactor = 4
	// alignmentSlack keeps a loop that has woken slightly early by the wall clock from running twice.
	alignmentSlack = 500 * time.Millisecond
)

// Aligned returns a pause of about d, and of about IdleInterval if d is shorter. The pause ends at a multiple of IdleInterval
// by the wall clock, so that the loops which use Aligned wake up together. It can be up to IdleInterval shorter than the
// requested time, and at most half a second longer.
func Aligned(d time.Duration) time.Duration {
	now := time.Now()
	return now.Add(max(d, IdleInterval) + alignmentSlack).Truncate(IdleInterval).Sub(now)
}

// Activity knows whether a gateway is idle. Loops that poll for the consequences of traffic or of a change then
// run only once in IdleInterval, or less often in a large mesh. They also slow down while the gateway is overloaded.
// A nil Activity is never idle. Safe for concurrent use.
type Activity struct {
	slack    func() time.Duration
	gateways func() int

	mu      sync.Mutex    // guards the fields below
	last    time.Time     // when Note was last called
	resumed chan struct{} // closed by the next Note; nil until Idle needs the channel
}

// NewActivity returns an Activity that becomes idle after IdleAfter. slack is Slack, and gateways returns the size of the mesh.
// Either may be nil.
func NewActivity(slack func() time.Duration, gateways func() int) *Activity {
	return &Activity{slack: slack, gateways: gateways, last: time.Now()}
}

// Slack returns what a loop adds to its pause because the gateway is overloaded.
func (a *Activity) Slack() time.Duration {
	if a == nil || a.slack == nil {
		return 0
	}
	return a.slack()
}

// Note records traffic or a change. It never blocks, so it may be called under any lock.
func (a *Activity) Note() {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.last = time.Now()
	if a.resumed != nil {
		close(a.resumed)
		a.resumed = nil
	}
}

// Idle reports whether the gateway is idle. If it is, resumed is closed by the next Note.
func (a *Activity) Idle() (resumed <-chan struct{}, idle bool) {
	if a == nil {
		return nil, false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.last) < IdleAfter {
		return nil, false
	}
	if a.resumed == nil {
		a.resumed = make(chan struct{})
	}
	return a.resumed, true
}

func (a *Activity) meshSize() int {
	if a == nil || a.gateways == nil {
		return 0
	}
	return a.gateways()
}

// Poll returns the pause of a loop that visits all gateways in each pass: about d in a small mesh, and longer in a large mesh.
// Every join ends the idleness of all gateways, so these loops would otherwise cost more than the join itself.
func (a *Activity) Poll(d time.Duration) time.Duration {
	return Coarse(Stretch(d, a.meshSize()))
}

// Stretch is the pause of Poll without its rounding.
func Stretch(d time.Duration, gateways int) time.Duration {
	return PerGateway(gateways, pollPerGateway, Scale(d, gateways), IdleInterval)
}

// IdlePause returns the time between two passes of a loop on an idle gateway.
func (a *Activity) IdlePause() time.Duration {
	return PerGateway(a.meshSize(), idlePerGateway, IdleInterval, Upkeep)
}

// Extend extends a short pause to a shared wake-up if the gateway is idle. It then also returns the
// channel of Idle, so that the caller can end the pause early. Otherwise it returns pause, which an overload lengthens, and nil.
func (a *Activity) Extend(pause time.Duration) (_ time.Duration, resumed <-chan struct{}) {
	if resumed, idle := a.Idle(); idle && pause < a.IdlePause() {
		return Aligned(a.IdlePause()), resumed
	}
	return pause + slackFactor*a.Slack(), nil
}

// Sleep sleeps for pause, which must be positive, or longer while the gateway is idle (see Extend). It reports whether ctx is
// still live. After a Note, Sleep returns at the next multiple of pause, and so no later than a loop that has kept polling.
func (a *Activity) Sleep(ctx context.Context, pause time.Duration) bool {
	began := time.Now()
	extended, resumed := a.Extend(pause)
	select {
	case <-ctx.Done():
	case <-time.After(extended):
	case <-resumed:
		return Sleep(ctx, pause-time.Since(began)%pause)
	}
	return ctx.Err() == nil
}
