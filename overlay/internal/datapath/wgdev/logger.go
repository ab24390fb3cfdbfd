package wgdev

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/device"
)

// errorEvery is the shortest time between two warnings of one device: peers
// that cannot be reached would otherwise fill the log every five seconds.
const errorEvery = 10 * time.Second

// newLogger returns a logger for wireguard-go that writes to log. Verbose messages get the debug level. Errors become
// rate-limited warnings, because each error concerns one packet or one peer, and the device goes on.
func newLogger(log *slog.Logger) *device.Logger {
	var (
		mu         sync.Mutex // guards the two below
		last       time.Time  // when the last warning was logged
		suppressed int        // the number of errors since then
	)
	return &device.Logger{
		Verbosef: func(format string, args ...any) {
			if log.Enabled(context.Background(), slog.LevelDebug) {
				log.Debug("wireguard", "text", fmt.Sprintf(format, args...))
			}
		},
		Errorf: func(format string, args ...any) {
			mu.Lock()
			now := time.Now()
			if !last.IsZero() && now.Sub(last) < errorEvery {
				suppressed++
				mu.Unlock()
				return
			}
			n := suppressed
			last = now
			suppressed = 0
			mu.Unlock()
			log.Warn("wireguard", "err", fmt.Sprintf(format, args...), "suppressed", n)
		},
	}
}
