package state

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

const fileTime = "time"

// clock corrects the host's wall clock, which decides validity and can be wrong in two ways. A host without an RTC
// battery boots in 1970; the gateway then counts from the latest time that it stored. A clock that was ahead is
// corrected later; then the stored time is wrong. NotBefore of the gateway's certificate, signed by another
// machine, tells the two apart: an earlier wall clock is wrong, a later one is trusted.
type clock struct {
	stored     time.Time // the latest time of an earlier run
	loaded     time.Time // when that was read, by the monotonic clock
	selfIssued bool      // this gateway signed its certificate, by this same clock
}

func loadClock(store Store, chain trust.Chain) (clock, error) {
	c := clock{loaded: time.Now()}
	if err := LoadJSON(store, fileTime, &c.stored); err != nil {
		return c, err
	}
	issuing, err := LoadOptional(store, FileIssuing)
	c.selfIssued = bytes.Equal(issuing, chain.Delegation.Raw())
	return c, err
}

// Now returns the time by which this gateway checks validity.
func (s *Identity) Now() time.Time {
	chain, now := s.chain.Load(), s.wall()
	earliest := chain.Certificate.NotBefore
	if s.clock.selfIssued {
		earliest = chain.Delegation.NotBefore
	}
	if !now.Before(earliest.Add(-trust.Tolerance)) {
		return now
	}
	return Latest(s.clock.stored, chain.Certificate.NotBefore).Add(time.Since(s.clock.loaded))
}

// SelfIssued reports whether the certificate with which this run started was signed by this gateway.
func (s *Identity) SelfIssued() bool { return s.clock.selfIssued }

// SaveTime stores the current time, for a host whose clock resets at boot.
func (s *Identity) SaveTime() error { return SaveJSON(s.Store, fileTime, s.Now()) }

// checkExpiry refuses to start with an expired certificate, even if the clock was set back since.
func (s *Identity) checkExpiry(chain trust.Chain, now time.Time) error {
	err := s.verify(chain, Latest(Latest(now, s.clock.stored), chain.Certificate.NotBefore))
	if errors.Is(err, trust.ErrExpired) && s.Root.ValidAt(chain, now) == nil {
		return fmt.Errorf("%w; the clock here says %s, but it has been %s here: if that was wrong, remove the file %q of the state",
			err, now.UTC().Format(time.DateTime), s.clock.stored.UTC().Format(time.DateTime), fileTime)
	}
	return err
}

// Latest returns the later of two times.
func Latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
