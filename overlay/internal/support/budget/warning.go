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
	// With few peers, the queue may be at either end.
	sharedWarning = "this gateway or all of its peers are overloaded: their replies wait in a queue, at an uplink or a CPU, " +
		"so failures are found later"
)

// Watch calls warn with a text when the gateway is overloaded, and with an empty text afterwards, until ctx ends.
// It sleeps while the gateway is not overloaded.
func (b *Budget) Watch(ctx context.Context, warn func(text string)) {
	for b.overloaded.Wait(ctx) {
		began := time.Now()
		for b.warning() != "" && time.Since(began) < warnAfter && loop.Sleep(ctx, time.Second) {
			b.overloaded.Clear()
		}
		shown := b.warning()
		if shown == "" {
			continue
		}
		warn(shown)
		for last := time.Now(); time.Since(last) < clearAfter && loop.Sleep(ctx, time.Second); {
			if b.warning() != "" {
				last = time.Now()
			}
		}
		warn("")
	}
}

// warning describes the present overload, or is empty.
func (b *Budget) warning() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch now := time.Now(); {
	case b.timers.at(now) > overload:
		return cpuWarning
	case b.queue.at(now) <= overload:
		return ""
	case b.queue.own:
		return queueWarning
	}
	return sharedWarning
}
