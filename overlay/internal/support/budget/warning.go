package budget

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// The warning appears after warnAfter of overload, and ends after clearAfter without overload.
const (
	warnAfter  = 3 * time.Second
	clearAfter = 15 * time.Second
)

const (
	cpuWarning   = "this gateway is overloaded: it waits for the CPU, so it sends less control traffic and finds failures later"
	queueWarning = "this gateway is overloaded: the replies of all peers wait in a queue, at its uplink or its CPU, " +
		"so it sends less control traffic and finds failures later"
)

// Watch calls warn with a text when the gateway is overloaded, and with an empty text afterwards, until ctx ends.
// It sleeps while the gateway is not overloaded.
func (b *Budget) Watch(ctx context.Context, warn func(text string)) {
	for b.overloaded.Wait(ctx) {
		began := time.Now()
		for b.overloadedNow() && time.Since(began) < warnAfter && loop.Sleep(ctx, time.Second) {
			b.overloaded.Clear()
		}
		if !b.overloadedNow() {
			continue
		}
		warn(b.warning())
		for last := time.Now(); time.Since(last) < clearAfter && loop.Sleep(ctx, time.Second); {
			if b.overloadedNow() {
				last = time.Now()
			}
		}
		warn("")
	}
}

func (b *Budget) warning() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.timers.at(time.Now()) > overload {
		return cpuWarning
	}
	return queueWarning
}
