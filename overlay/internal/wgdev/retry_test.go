package wgdev

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// silent is a device whose handshakes get no answer.
type silent struct {
	last   time.Time // the last one that did
	starts chan bool // what start was called with
}

func (d *silent) lastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	return func(trust.ExchangeKey) (time.Time, bool) { return d.last, true }, nil
}
func (d *silent) initiate(_ trust.ExchangeKey, restart bool) bool   { d.starts <- restart; return true }
func (d *silent) initiator([]byte) (key trust.ExchangeKey, ok bool) { return key, true }
func (d *silent) rekey(trust.ExchangeKey)                           {}
func (d *silent) recreate(trust.ExchangeKey)                        {}

// TestHandshakeIsTriedAgainSoonAlsoAfterTheClockWasSetBack, when the one before
// is in the future. One that made a session which is still good is left alone.
func TestHandshakeIsTriedAgainSoonAlsoAfterTheClockWasSetBack(t *testing.T) {
	for name, tt := range map[string]struct {
		age  time.Duration
		want int
	}{
		"good session":                            {time.Minute, 0},
		"old session":                             {rejectAfterTime, maxRetries},
		"session of a clock that was ahead":       {-time.Hour, maxRetries},
		"session of a clock that was a day ahead": {-24 * time.Hour, maxRetries},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &silent{last: time.Now().Add(-tt.age), starts: make(chan bool, 10)}
				s := newRetrier(d, trust.ExchangeKey{})
				closing, ended := make(chan struct{}), make(chan struct{})
				go func() { s.run(closing); close(ended) }()
				s.onInitiationSent(trust.ExchangeKey{1})
				time.Sleep(5 * time.Second) // virtual: WireGuard's own pause
				close(closing)
				<-ended
				if got := len(d.starts); got != tt.want {
					t.Errorf("handshake begun %d times, want %d", got, tt.want)
				}
			})
		})
	}
}
