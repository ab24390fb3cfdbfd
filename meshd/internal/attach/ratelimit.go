package attach

import (
	"sync"
	"time"
)

// rateLimit is a token bucket that starts full. It is safe for concurrent use.
//
// It stores no count, but the time at which the bucket is full again. Each taken token moves that time by one interval.
// So a token is available while that time is at most burst-1 intervals away.
type rateLimit struct {
	burst    int           // the capacity in tokens
	interval time.Duration // the time in which one token is refilled

	mu   sync.Mutex
	full time.Time // guarded by mu: when all tokens are back
}

func (l *rateLimit) available() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.availableLocked()
}

func (l *rateLimit) availableLocked() bool {
	return time.Until(l.full) <= time.Duration(l.burst-1)*l.interval
}

// take removes a token, and reports whether there was one.
func (l *rateLimit) take() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.availableLocked() {
		return false
	}
	l.full = time.Now().Add(max(0, time.Until(l.full)) + l.interval)
	return true
}
