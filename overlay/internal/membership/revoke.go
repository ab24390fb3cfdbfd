package membership

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/telemetry"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// ErrRevokesItself is overlay.ErrRemovesItself.
var ErrRevokesItself = errors.New("this gateway renews the certificates of all others, and cannot remove itself")

var errRevocationQuota = errors.New("this issuing key has used up its quota of revocations for one certificate lifetime")

// Revocation is overlay.Removal.
type Revocation struct {
	Members []ca.Member
	Tickets []ca.TicketStatus // unused ones
}

// PlanRevocation returns what Revoke would do. name is that of a gateway or, if no gateway has it, of a site.
func (s *Service) PlanRevocation(i *ca.Issuer, name string) (Revocation, error) {
	members := i.Members()
	single := slices.ContainsFunc(members, func(m ca.Member) bool { return m.Gateway == name })
	stays := func(gateway, site string) bool { return gateway != name && (single || site != name) }
	r := Revocation{
		Members: slices.DeleteFunc(members, func(m ca.Member) bool { return stays(m.Gateway, m.Site) }),
		Tickets: slices.DeleteFunc(i.Tickets(), func(t ca.TicketStatus) bool { return !t.Used.IsZero() || stays(t.Gateway, t.Site) }),
	}
	switch {
	case len(r.Members)+len(r.Tickets) == 0:
		return Revocation{}, fmt.Errorf("no gateway or site %q was certified here: %w", name, peers.ErrUnknownGateway)
	case slices.ContainsFunc(r.Members, func(m ca.Member) bool { return m.ID == s.self.ID.String() }):
		return Revocation{}, ErrRevokesItself
	}
	return r, nil
}

// Revoke revokes a gateway or a site with the key of i, and frees its names and prefixes. After an error of the
// store, another call does the rest.
func (s *Service) Revoke(i *ca.Issuer, name string) (Revocation, error) {
	defer s.ledgerChanged()
	r, err := s.PlanRevocation(i, name)
	if err := errors.Join(err, s.checkCurrent(i)); err != nil {
		return Revocation{}, err
	}
	// Cancel the tickets and then plan again: one may have been redeemed meanwhile.
	if err := i.Release(nil, r.Tickets); err != nil {
		return Revocation{}, err
	}
	if again, err := s.PlanRevocation(i, name); err == nil {
		r.Members = again.Members
	}
	var raws [][]byte
	for _, m := range r.Members {
		// The identity with which it joined covers all keys that it has rotated to at other issuers.
		for _, identity := range slices.Compact([]trust.IdentityKey{m.Identity, cmp.Or(m.Origin, m.Identity)}) {
			raw, err := i.SignRevocation(identity, m.NotAfter, s.self.Now())
			if err != nil {
				return Revocation{}, err
			}
			raws = append(raws, raw)
		}
	}
	// Flush in any case: in a second call after a full disk the revocations are not new, and the merge writes nothing.
	if err := errors.Join(s.registry.MergeRevocations(raws), s.registry.FlushRevocations()); err != nil {
		return Revocation{}, err
	}
	for _, m := range r.Members {
		if !i.IsRevoked(m.Identity) {
			return Revocation{}, fmt.Errorf("gateway %s is not removed: %w", m.Gateway, errRevocationQuota)
		}
		s.report.Audit(telemetry.Removed, m.Gateway, m.Site, "removed here")
	}
	return r, i.Release(r.Members, nil)
}

// releaseRevoked frees the names and prefixes of revoked gateways. One that renewed here before its revocation
// arrived is revoked again, until that certificate expires.
func (s *Service) releaseRevoked(i *ca.Issuer) error {
	members := i.RevokedMembers()
	if len(members) == 0 || i.IsRevoked(s.self.Certificate().Identity) {
		return nil
	}
	for _, m := range members {
		if s.registry.RevokedUntil(i.Delegation(), m.Identity, m.NotAfter) {
			continue
		}
		raw, err := i.SignRevocation(m.Identity, m.NotAfter, s.self.Now())
		if err == nil {
			err = s.registry.MergeRevocations([][]byte{raw})
		}
		if err != nil {
			return err
		}
	}
	return i.Release(members, nil)
}
