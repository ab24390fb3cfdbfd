package overlay

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// board is where every part says what people want to know: the log, events, and
// the warnings and counters of the status. Nothing on it waits or calls back, so it
// may be used under any lock.
type board struct {
	log    *slog.Logger
	events watchers

	mu       sync.Mutex        // guards all below
	counters map[string]uint64 // what was refused, dropped or lost, by reason
	warnings map[string]string // what is degraded, by cause
}

func newBoard(cfg Config) *board {
	return &board{
		log:      cfg.Logger,
		events:   watchers{now: cfg.Now},
		counters: make(map[string]uint64),
		warnings: make(map[string]string),
	}
}

// count adds one to a counter.
func (b *board) count(reason string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.counters[reason]++
}

// warn keeps a warning and logs it when it is new; an empty text takes it away.
func (b *board) warn(cause, text string) {
	b.mu.Lock()
	old := b.warnings[cause]
	if text == "" {
		delete(b.warnings, cause)
	} else {
		b.warnings[cause] = text
	}
	b.mu.Unlock()
	if text != "" && text != old {
		b.log.Warn("degraded", "cause", cause, "err", text)
	}
}

// report returns the warnings in the order of their causes, and adds the counters
// to a status.
func (b *board) report(counters map[string]uint64) (warnings []string) {
	counters["events.lost"] = b.events.lostEvents()
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.Copy(counters, b.counters)
	for _, cause := range slices.Sorted(maps.Keys(b.warnings)) {
		warnings = append(warnings, b.warnings[cause])
	}
	return warnings
}

// wake marks c without waiting: whoever reads it takes a fresh look.
func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// sleep ends early with ctx.
func sleep(ctx context.Context, d time.Duration) {
	if d > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
}

// upkeepInterval is how often validity is looked at: a certificate's end is
// a matter of hours of tolerance.
const upkeepInterval = time.Minute
