package acl

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// SetLocal replaces the rules that precede the signed ACL.
func (s *Service) SetLocal(lines []string) error {
	rules, err := policy.ParseLocal(s.cfg.Policies.OwnOrganisation(), lines)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.local, rules) {
		s.cfg.Report.Audit(meshtypes.EventPolicy, s.cfg.Self.Certificate().Gateway, "", "its %d local rules are in effect (SHA-256 %x)",
			len(lines), sha256.Sum256([]byte(strings.Join(lines, "\n"))))
	}
	s.local = rules
	s.cfg.Policies.SetLocal(rules, s.cfg.Strict)
	s.Trigger()
	return nil
}

// checkLocal returns an error for the first local rule that has no effect in the mesh as it is now.
func (s *Service) checkLocal() error {
	s.mu.Lock()
	local := s.local
	s.mu.Unlock()
	if len(local) == 0 {
		return nil
	}
	var sharing []policy.Member // this gateway, and the gateways on its LAN
	for member := range s.cfg.Reconciler.Site().Members {
		if self := s.cfg.Reconciler.Site().Self; member.ID == self.ID || self.SharesLAN(member.Placement) {
			sharing = append(sharing, s.enforcingMember(*member))
		}
	}
	warnings := s.mesh().LocalWarnings(local, sharing)
	if len(warnings) == 0 {
		return nil
	}
	first := slices.Min(slices.Collect(maps.Keys(warnings)))
	return fmt.Errorf("%s: %s", local[first].Place(), warnings[first])
}
