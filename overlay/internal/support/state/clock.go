package state

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

const fileTime = "time"

// clock corrects the host's wall clock, which decides validity and can be wrong in two ways. A host without an RTC
// battery boots in 1970; the gateway then counts from the latest time that it stored. A clock that was ahead is
// corrected later; then the stored time is wrong. NotBefore of the gateway's certificate, signed by another
// machine, tells the two apart: an earlier wall clock is wrong, a later one is trusted.
type clock struct {
	stored  time.Time          // the latest time of an earlier run
	loaded  time.Time          // when that was read, by the monotonic clock
	issuer  bool               // the store has an issuing key
	expired *trust.Certificate // the certificate with which this run started, if it had expired
}

// adoption is what Now has to know of the current certificate.
type adoption struct {
	at         time.Time // when it was loaded or adopted, by the monotonic clock
	selfIssued bool      // this gateway signed it, by this same clock
}

func adoptionOf(store Store, chain trust.Chain) (*adoption, error) {
	issuing, err := LoadOptional(store, FileIssuing)
	return &adoption{at: time.Now(), selfIssued: bytes.Equal(issuing, chain.Delegation.Raw())}, err
}

func (s *Identity) loadClock() error {
	s.clock = clock{loaded: time.Now()}
	if err := s.Tolerate(fileTime, LoadJSON(s.Store, fileTime, &s.clock.stored)); err != nil {
		return err
	}
	key, err := LoadOptional(s.Store, FileIssuer)
	s.clock.issuer = key != nil
	return err
}

// Now returns the time by which this gateway checks validity.
func (s *Identity) Now() time.Time {
	chain, adopted, now := s.chain.Load(), s.adopted.Load(), s.wall()
	earliest := chain.Certificate.NotBefore
	if adopted.selfIssued {
		earliest = chain.Delegation.NotBefore
	}
	if !now.Before(earliest.Add(-trust.Tolerance)) {
		return now
	}
	return Latest(s.clock.stored.Add(time.Since(s.clock.loaded)), chain.Certificate.NotBefore.Add(time.Since(adopted.at)))
}

// SelfIssued reports whether this gateway has signed its own certificate.
func (s *Identity) SelfIssued() bool { return s.adopted.Load().selfIssued }

// Expired reports whether this gateway's certificate has expired. Peers then accept nothing from it but a renewal request.
func (s *Identity) Expired() bool {
	return errors.Is(s.Root.ValidAt(s.Chain(), s.Now()), trust.ErrExpired)
}

// SaveTime stores the current time, for a host whose clock resets at boot. A run that started with an expired
// certificate stores none until the renewal: its clock may be ahead, and checkExpiry would refuse the next start.
func (s *Identity) SaveTime() error {
	if s.clock.expired == s.Certificate() {
		return nil
	}
	return SaveJSON(s.Store, fileTime, s.Now())
}

// checkExpiry refuses to start with an expired certificate that cannot be renewed, or that only a clock which was set
// back makes valid.
func (s *Identity) checkExpiry(chain trust.Chain, now time.Time) error {
	c := chain.Certificate
	latest := Latest(Latest(now, s.clock.stored), c.NotBefore)
	if now.After(c.NotAfter) {
		latest = now // it has expired by both, and the issuer decides: the stored time may be of a clock that was ahead
	}
	err := s.verify(chain, latest)
	switch {
	case !errors.Is(err, trust.ErrExpired):
		return err
	case s.Root.ValidAt(chain, now) == nil:
		return fmt.Errorf("%w; the clock here says %s, but it has been %s here: if that was wrong, remove the file %q of the state",
			err, now.UTC().Format(time.DateTime), s.clock.stored.UTC().Format(time.DateTime), fileTime)
	case c.Ephemeral:
		return err
	case !s.clock.issuer && latest.After(c.NotAfter.Add(RenewalGrace)):
		return fmt.Errorf("%w, and is not renewed after more than a year; fix: if it is not %s now, set the clock; else get a new ticket on an issuer"+
			" (meshd ticket --site %s --gateway %s%s), move this state directory away, and run meshd join or start the Go program with that ticket",
			err, latest.UTC().Format(time.DateOnly), c.Site, c.Gateway, prefixFlags(c))
	}
	s.clock.expired = c
	return nil
}

func prefixFlags(c *trust.Certificate) (flags string) {
	for _, p := range c.Prefixes() {
		flags += " --prefix " + p.String()
	}
	return flags
}

// Latest returns the later of two times.
func Latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
