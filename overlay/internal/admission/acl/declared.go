package acl

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Member is overlay.DeclaredMember.
type Member struct {
	Gateway  string
	Site     string
	Prefixes []netip.Prefix
	Exit     bool
	Domains  []string
}

// ticketMembers returns the gateways and pools that the open tickets of all issuers admit.
func (s *Service) ticketMembers() (members []Member) {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return nil
	}
	for _, t := range slices.Concat(issuer.Tickets(), issuer.OtherTickets()) {
		ended := !t.Used.IsZero() || t.Orphaned
		forOrganisation := t.SitePrefix != ""
		if ended || forOrganisation || s.cfg.Self.Now().After(t.Expiry) {
			continue
		}
		if t.Pooled || t.Ephemeral || t.Uses != 0 {
			t.Gateway = ""
		}
		members = append(members, Member{t.Gateway, t.Site, t.Prefixes, t.Exit, t.Domains})
	}
	return members
}

// admittedMesh is mesh with all that the ledger admits, whether it runs or not.
func (s *Service) admittedMesh() policy.Mesh {
	members := s.ticketMembers()
	if issuer := s.cfg.Membership.Issuer(); issuer != nil {
		for _, m := range issuer.Members() {
			if !m.Ephemeral {
				members = append(members, Member{m.Gateway, m.Site, m.Prefixes, m.Roles.Exit, m.Roles.Domains})
			}
		}
	}
	return s.withMembers(s.mesh(), members)
}

// declaredMesh is mesh after the organisation has changed its members to Options.Members.
func (s *Service) declaredMesh(members []Member) policy.Mesh {
	m := s.mesh()
	if members == nil {
		return m
	}
	m.Members = slices.DeleteFunc(m.Members, func(have policy.Member) bool {
		return have.Organisation == m.Organisation && !slices.ContainsFunc(members, func(want Member) bool { return want.includes(have) })
	})
	return s.withMembers(m, members)
}

// includes reports whether a member of this organisation is the gateway, or belongs to the pool.
func (m Member) includes(have policy.Member) bool {
	if m.Site != have.Site {
		return false
	}
	if isPool := m.Gateway == ""; isPool {
		return len(cidr.Without(have.Granted, m.Prefixes)) == 0
	}
	return m.Gateway == have.Gateway
}

// withMembers sets the grants of some members, and adds the missing members. A pool counts as one member while it is empty.
func (s *Service) withMembers(m policy.Mesh, members []Member) policy.Mesh {
	m.Members = slices.Clone(m.Members)
	for _, want := range members {
		i := slices.IndexFunc(m.Members, func(have policy.Member) bool {
			return have.Organisation == m.Organisation && want.includes(have)
		})
		if i < 0 {
			i = len(m.Members)
			m.Members = append(m.Members, s.newMember(want))
		} else if want.Gateway == "" {
			continue
		}
		member := &m.Members[i]
		member.Granted = want.Prefixes
		member.Prefixes = append(slices.Clone(want.Prefixes), cidr.Host(member.Overlay))
		member.Attached = cidr.Intersect(member.Attached, want.Prefixes)
		member.Domains = want.Domains
		member.NotInternet = nil
		if want.Exit {
			member.NotInternet = cidr.Normalize(slices.Concat(site.Private, want.Prefixes))
		}
	}
	return m
}

// newMember returns a member that has no record yet, with an arbitrary overlay address of the organisation.
func (s *Service) newMember(m Member) policy.Member {
	name := m.Gateway
	if name == "" {
		name = fmt.Sprint(m.Site, m.Prefixes)
	}
	return policy.Member{
		Organisation: s.cfg.Registry.OwnOrganisation(), Site: m.Site, Gateway: m.Gateway, Standalone: m.Gateway == "",
		Overlay: trust.OverlayAddr(s.cfg.Self.Mesh, s.cfg.Self.Chain().Delegation.Organisation, sha256.Sum256([]byte(name))),
	}
}

// withBoundary gives the members the default verdict of a document. boundary may be nil.
func withBoundary(m policy.Mesh, boundary *policy.Boundary) policy.Mesh {
	m.Members = slices.Clone(m.Members)
	for i, member := range m.Members {
		m.Members[i].Default = append(boundary.Rules(m.Organisation), member.Default...)
		m.Members[i].HasDocument = boundary != nil
	}
	return m
}

// stateOf returns an argument of policy.Diff. The rules end with the default verdict.
func stateOf(m policy.Mesh, rules []policy.Rule, boundary *policy.Boundary) policy.State {
	if boundary == nil {
		return policy.State{Mesh: m, Rules: rules}
	}
	return policy.State{Mesh: withBoundary(m, new(policy.Boundary)), Rules: rules, Imports: boundary.Imports}
}
