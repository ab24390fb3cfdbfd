package membership

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// DescribeRootCA describes the root CA from the store and the records. It changes nothing and is not audited.
func (s *Service) DescribeRootCA() meshtypes.RootCA {
	_, err := ca.LoadRootKey(s.self.Store, s.self.Root)
	out := meshtypes.RootCA{KeyHere: err == nil, Parties: len(s.self.Root.Genesis.RootKeys)}
	if key, err := state.LoadSigningKey(s.self.Store, fileCandidate); err == nil {
		out.PendingKey = ca.FormatPublicKey(state.PublicKey(key))
	}
	records := s.registry.All()
	// An organisation's latest delegation has its current address ranges.
	slices.SortStableFunc(records, newestDelegationFirst)
	seen := map[string]bool{"": true} // the founder's organisation is not listed if it has no name
	for _, r := range records {
		switch d := r.Chain.Delegation; {
		case s.revocations.KeyRevoked(d):
			continue
		case seen[d.Organisation]: // a later delegation has described the organisation
		case s.revocations.Revoked(ca.AnyChain(*d)):
			out.Revoked = append(out.Revoked, d.Organisation)
		default:
			out.Organisations = append(out.Organisations, ca.OrganisationOf(d))
		}
		seen[r.Chain.Delegation.Organisation] = true
	}
	return out
}

func newestDelegationFirst(a, b *record.Record) int {
	return b.Chain.Delegation.NotBefore.Compare(a.Chain.Delegation.NotBefore)
}
