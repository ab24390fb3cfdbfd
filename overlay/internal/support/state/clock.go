package state

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const fileTime = "time"

// clock corrects the host's wall clock, which decides whether certificates are valid. Two cases need care:
//
//   - A host without an RTC battery boots in 1970. The gateway then counts from the latest time that it has stored.
//   - A clock that was ahead is corrected later. Then the stored time is wrong, and the wall clock is right.
//
// NotBefore of the gateway's certificate tells the cases apart, because another machine has signed it. A wall clock before
// NotBefore is wrong, and a later wall clock is trusted.
type clock struct {
	stored  time.Time          // the latest time of an earlier run
	loaded  time.Time          // when stored was read, by the monotonic clock
	issuer  bool               // the store has an issuing key
	expired *trust.Certificate // the certificate with which this run started, if it had expired
}

// adoption describes how the gateway got its current certificate. Now needs that to correct the clock.
type adoption struct {
	at         time.Time // when the certificate was loaded or adopted, by the monotonic clock
	selfIssued bool      // this gateway has signed the certificate, so NotBefore comes from this host's own clock
}

// adoptionOf returns the adoption of a chain that the gateway gets now.
func adoptionOf(store meshtypes.Store, chain trust.Chain) (*adoption, error) {
	issuing, err := LoadOptional(store, FileIssuing)
	return &adoption{at: time.Now(), selfIssued: bytes.Equal(issuing, chain.Delegation.Raw())}, err
}

// loadClock reads the stored time, and whether the store has an issuing key.
func (s *Identity) loadClock() error {
	s.clock = clock{loaded: time.Now()}
	if err := s.Tolerate(fileTime, LoadJSON(s.Store, fileTime, &s.clock.stored)); err != nil {
		return err
	}
	key, err := LoadOptional(s.Store, FileIssuer)
	s.clock.issuer = key != nil
	return err
}

// Now returns the time by which this gateway checks validity. That is the wall clock, unless the wall clock is earlier than
// the gateway's certificate allows. Now then counts on from the stored time or from NotBefore, whichever gives the later time.
func (s *Identity) Now() time.Time {
	chain := s.chain.Load()
	adopted := s.adopted.Load()
	now := s.wall()
	earliest := chain.Certificate.NotBefore
	if adopted.selfIssued { // the certificate is no evidence about this host's clock
		earliest = chain.Delegation.NotBefore
	}
	wallIsBehind := now.Before(earliest.Add(-trust.Tolerance))
	if !wallIsBehind {
		return now
	}
	fromStored := s.clock.stored.Add(time.Since(s.clock.loaded))
	fromCertificate := chain.Certificate.NotBefore.Add(time.Since(adopted.at))
	return Latest(fromStored, fromCertificate)
}

// SelfIssued reports whether this gateway has signed its own certificate.
func (s *Identity) SelfIssued() bool { return s.adopted.Load().selfIssued }

// Expired reports whether this gateway's certificate has expired. Peers then accept nothing from it but a renewal request.
func (s *Identity) Expired() bool {
	return errors.Is(s.Root.ValidAt(s.Chain(), s.Now()), trust.ErrExpired)
}

// SaveTime stores the current time, for a host whose clock resets at boot. A run that started with an expired certificate
// stores no time until the renewal. Its clock may be ahead, and checkExpiry would then refuse the next start.
func (s *Identity) SaveTime() error {
	if s.clock.expired == s.Certificate() {
		return nil
	}
	return SaveJSON(s.Store, fileTime, s.Now())
}

// checkExpiry verifies the certificate at the start. A gateway may start with an expired certificate, so that it can ask for
// a renewal; checkExpiry then notes that certificate in s.clock.expired. It refuses the start in two cases:
//
//   - The certificate is valid only because the clock was set back behind the stored time.
//   - The certificate of an ephemeral member has expired.
func (s *Identity) checkExpiry(chain trust.Chain, now time.Time) error {
	c := chain.Certificate
	// The true time is at least the latest of the wall clock, the stored time and the start of the certificate.
	latest := Latest(Latest(now, s.clock.stored), c.NotBefore)
	if now.After(c.NotAfter) {
		// The certificate has expired by the wall clock too, so the issuer decides about the renewal.
		// The stored time is ignored, because it may come from a clock that was ahead.
		latest = now
	}
	err := s.verify(chain, latest)
	switch {
	case !errors.Is(err, trust.ErrExpired): // the certificate is valid, or has another fault
		return err
	case s.Root.ValidAt(chain, now) == nil: // the certificate has expired only by the stored time
		return fmt.Errorf("%w; the clock here says %s, but it has been %s here: if that was wrong, remove the file %q of the state",
			err, now.UTC().Format(time.DateTime), s.clock.stored.UTC().Format(time.DateTime), fileTime)
	case c.Ephemeral: // such a member must join again
		return err
	}
	s.clock.expired = c
	return nil
}

// Latest returns the later of two times.
func Latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
