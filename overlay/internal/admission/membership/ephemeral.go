package membership

import (
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// ErrEphemeralEnded says that the certificate of this ephemeral member was revoked, or has expired without renewal.
// Package overlay exports it under the same name.
var ErrEphemeralEnded = errors.New("this ephemeral member is out of the mesh")

// errEphemeral refuses an operation whose effect would outlast an ephemeral member.
var errEphemeral = errors.New("an ephemeral member cannot do that: it has no lasting identity, and leaves the mesh by stopping")

// CheckEphemeral returns ErrEphemeralEnded if this gateway is ephemeral and cannot become a member again. excluded
// says that this gateway was revoked or replaced.
func (s *Service) CheckEphemeral(excluded bool) error {
	switch c := s.self.Certificate(); {
	case !c.Ephemeral:
		return nil
	case excluded:
		return fmt.Errorf("%w: its ticket was cancelled, or it was removed or replaced", ErrEphemeralEnded)
	case s.self.Now().After(c.AcceptedUntil()):
		return fmt.Errorf("%w: no issuer has renewed its certificate, which ended %s", ErrEphemeralEnded, c.NotAfter.Format(time.RFC3339))
	}
	return nil
}

// NoteEphemeral tells the operator of an ephemeral member that the member depends on an issuer.
func (s *Service) NoteEphemeral() {
	if s.self.Certificate().Ephemeral {
		s.report.Set(check.Ephemeral, finding.Finding{
			Note:  true,
			Cause: "this member is ephemeral and depends on an issuer: it ends within 15 minutes if no issuer answers, and cannot join then",
			Fix:   "if it must outlast the issuers, give it a state directory and a ticket that is not ephemeral",
		})
	}
}

// expireLeases frees the leases, which are the names and addresses, of the ephemeral members that have stopped.
// Run calls it in each round; complete says that all other issuers have answered in that round.
//
// A member that looks expired here may have been renewed by another issuer, which only the member's record shows.
// Records arrive up to one period of anti-entropy later than ledgers. The lease of an expired member is therefore freed
// only after all issuers have answered for that long.
func (s *Service) expireLeases(complete bool) {
	i := s.Issuer()
	if i == nil {
		return
	}
	if !complete {
		s.lastIncompleteRound = time.Now()
	}
	alone := len(s.registry.Issuers()) <= 1
	recordsArrived := func() bool {
		return time.Since(s.lastIncompleteRound) >= loop.Upkeep && time.Since(s.opened) >= loop.Upkeep
	}
	err := i.ExpireLeases(s.self.Now(), complete && (alone || recordsArrived()))
	s.report.WarnIf(check.Leases, "the addresses of ephemeral members that have stopped are not free", err)
}
