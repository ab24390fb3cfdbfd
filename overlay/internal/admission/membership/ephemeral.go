package membership

import (
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// ErrEphemeralEnded is overlay.ErrEphemeralEnded.
var ErrEphemeralEnded = errors.New("this ephemeral member is out of the mesh")

// errEphemeral refuses what would outlast an ephemeral member.
var errEphemeral = errors.New("an ephemeral member cannot do that: it has no lasting identity, and leaves the mesh by stopping")

// CheckEphemeral returns ErrEphemeralEnded if this gateway is ephemeral and cannot become a member again. excluded
// says that it was revoked or replaced.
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

// expireLeases follows each round of Run; complete says that all other issuers have answered in it. Their records
// take up to a period of anti-entropy longer than their ledgers.
func (s *Service) expireLeases(complete bool) {
	i := s.Issuer()
	if i == nil {
		return
	}
	if !complete {
		s.incomplete = time.Now()
	}
	alone := len(s.registry.Issuers()) <= 1
	recordsArrived := func() bool { return time.Since(s.incomplete) >= loop.Upkeep && time.Since(s.opened) >= loop.Upkeep }
	err := i.ExpireLeases(s.self.Now(), complete && (alone || recordsArrived()))
	s.report.WarnIf("leases", "the addresses of ephemeral members that have stopped are not free", err)
}
