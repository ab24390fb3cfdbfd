package proxy

import (
	"log/slog"
	"time"

	"golang.org/x/time/rate"
)

// failureLog logs why connections fail, because SOCKS5 and a forwarded port cannot tell the client.
// It has a rate limit, so that a port scan does not flood the log.
type failureLog struct {
	log   *slog.Logger
	limit *rate.Limiter
}

func newFailureLog(log *slog.Logger) failureLog {
	return failureLog{log, rate.NewLimiter(rate.Every(10*time.Second), 10)}
}

func (f failureLog) report(err error) {
	if f.limit.Allow() {
		f.log.Warn("proxied connection failed", "err", err)
	}
}
