package wgdev

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// silent is a device whose handshakes get no answer.
type silent struct {
	last   time.Time // the last one that did
	starts chan bool // what start was called with
}

func (d *silent) lastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	return func(trust.ExchangeKey) (time.Time, bool) { return d.last, true }, nil
}
func (d *silent) initiate(_ trust.ExchangeKey, restart bool) bool { d.starts <- restart; return true }
func (d *silent) rekey(trust.ExchangeKey)                         {}
func (d *silent) recreate(trust.ExchangeKey)                      {}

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
				s := newRetrier(d, trust.ExchangeKey{}, nil)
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

// A cause of failure may end when the retries are nearly used up. WireGuard's own timer would then take 5 s.
func TestRetriesStartOverWhenTheCauseOfFailureMayHaveEnded(t *testing.T) {
	peer := trust.ExchangeKey{1}
	for name, tt := range map[string]struct {
		event        func(*retrier)
		atOnce, want int
	}{
		"nothing":                  {func(*retrier) {}, 0, 0},
		"the peer restarted again": {func(r *retrier) { r.request(peer, true) }, 0, maxRetries},
		"a new preshared key":      {func(r *retrier) { r.onPresharedKey(peer) }, 1, maxRetries},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &silent{last: time.Now(), starts: make(chan bool, 10)}
				r := newRetrier(d, trust.ExchangeKey{}, nil)
				closing := make(chan struct{})
				defer close(closing)
				go r.run(closing)
				r.request(peer, true)
				for range 1 + maxRetries {
					<-d.starts
				}
				tt.event(r)
				synctest.Wait()
				if got := len(d.starts); got != tt.atOnce {
					t.Errorf("%d handshakes at once, want %d", got, tt.atOnce)
				}
				time.Sleep(rekeyTimeout) // virtual
				if got := len(d.starts); got != tt.want {
					t.Errorf("%d handshakes, want %d", got, tt.want)
				}
			})
		})
	}
}

// lateDevice has no peers until the test says so.
type lateDevice struct {
	silent
	hasPeers atomic.Bool
}

func (d *lateDevice) lastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	return func(trust.ExchangeKey) (time.Time, bool) { return time.Time{}, d.hasPeers.Load() }, nil
}

func TestNewPeerGetsAHandshakeOnlyIfItHasJustInitiated(t *testing.T) {
	for ago, want := range map[time.Duration]int{time.Second: 1, time.Minute: 0} {
		synctest.Test(t, func(t *testing.T) {
			d := &lateDevice{silent: silent{starts: make(chan bool, 10)}}
			r := newRetrier(d, trust.ExchangeKey{}, nil)
			go r.run(t.Context().Done())
			r.onInitiationFrom(trust.ExchangeKey{1})
			time.Sleep(ago) // virtual
			d.hasPeers.Store(true)
			r.onPeerAdded(trust.ExchangeKey{1})
			r.onPeerAdded(trust.ExchangeKey{2})
			synctest.Wait()
			if got := len(d.starts); got != want {
				t.Errorf("%d handshakes %v after the initiation, want %d", got, ago, want)
			}
		})
	}
}
