package policydb

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// describeConflict returns the text for the operator if next discards the rules of have, because the issuer of next did
// not know have. Otherwise the result is empty.
func (s *Store) describeConflict(have, next *Policy) string {
	if s.Disowned(have) || have.Stamp.Epoch() != next.Stamp.Epoch() || !next.Discards(have.Stamp) {
		return ""
	}
	return fmt.Sprintf("the policy that %s signed at %s (SHA-256 %.16s) is discarded, because %s signed a later policy without knowing it",
		have.By, formatTime(have.Time), have.Boundary.Digest(have.Source, s.OwnOrganisation()), next.By)
}

// audit writes to the audit log that a policy has taken effect, and sets or clears the warning about a conflict.
func (s *Store) audit(p *Policy) {
	organisation := s.OwnOrganisation()
	var boundary string
	if p.Boundary != nil {
		boundary = "; " + p.Boundary.String()
	}
	s.cfg.Report.Audit(meshtypes.EventPolicy, p.By, "", "its policy of %s with %d rules is in effect here (SHA-256 %s)%s",
		formatTime(p.Time), len(p.Rules)-len(p.Boundary.Rules(organisation)), p.Boundary.Digest(p.Source, organisation), boundary)
	if p.Conflict == "" {
		s.cfg.Report.Set(check.PolicyConflict)
		return
	}
	s.cfg.Report.Audit(meshtypes.EventPolicy, p.By, "", "%s", p.Conflict)
	const fix = "merge both changes, and run meshd apply or meshd policy set"
	s.cfg.Report.Set(check.PolicyConflict, finding.Finding{Cause: p.Conflict, Fix: fix})
}
