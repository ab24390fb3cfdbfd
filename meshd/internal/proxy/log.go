package proxy

import (
	"log/slog"
	"time"

	"golang.org/x/time/rate"
)

// failureLog reports why connections fail, which SOCKS5 and a forwarded port cannot tell the client. A port scan
// does not flood it.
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
