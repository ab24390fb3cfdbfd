package acl

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// An ACL is tested against a policy.Mesh, a model of all members. The records alone give an incomplete model: a gateway
// that has not joined or does not run may have no record, and the file that brings the ACL may also change the members.
// The model therefore gets the declared members, which are the members according to the file or the ledger.

// membersOf returns the gateways and pools that the ledger admits once it has the sites of a file.
// A pool appears as a Member without a gateway name.
func (s *Service) membersOf(issuer *ca.Issuer, sites []meshtypes.DeclaredSite) (members []meshtypes.DeclaredMember) {
	// A file does not list the permanent members of its pools, but those members stay.
	for _, m := range issuer.PoolMembers(sites) {
		members = append(members, meshtypes.DeclaredMember{
			Gateway: m.Gateway, Site: m.Site, Prefixes: m.Prefixes, Exit: m.Exit, Domains: m.Domains,
		})
	}
	grants := issuer.PoolGrants()
	for _, listed := range sites {
		for _, g := range listed.Gateways {
			members = append(members, meshtypes.DeclaredMember{
				Gateway: g.Name, Site: listed.Name, Prefixes: g.Prefixes, Exit: g.Exit, Domains: g.Domains,
			})
		}
		for _, p := range listed.Pools {
			further := grants[declared.SitePool{Site: listed.Name, DeclaredPool: p}] // what the pool's members have outside its address range
			members = append(members, meshtypes.DeclaredMember{
				Site: listed.Name, Prefixes: slices.Concat(declared.PoolPrefixes(p), further.Prefixes),
			})
		}
	}
	for _, t := range slices.Concat(issuer.Tickets(), issuer.OtherTickets()) {
		outsideFile := t.Pooled && t.Uses == 0 && !t.Ephemeral // no file lists or cancels a single-use ticket for a pool
		ended := !t.Used.IsZero() || t.Orphaned || s.cfg.Self.Now().After(t.Expiry)
		if outsideFile && !ended {
			members = append(members, meshtypes.DeclaredMember{Site: t.Site, Prefixes: t.Prefixes})
		}
	}
	return members
}

// admittedMesh returns Service.mesh plus the gateways and pools that the ledger admits, even if they do not run.
func (s *Service) admittedMesh() policy.Mesh {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return s.mesh()
	}
	return s.withMembers(s.mesh(), s.membersOf(issuer, issuer.Sites()))
}

// declaredMesh returns Service.mesh as it would be if this organisation had exactly the given members (DocumentOptions.Members).
// If members is nil, the mesh is unchanged.
func (s *Service) declaredMesh(members []meshtypes.DeclaredMember) policy.Mesh {
	m := s.mesh()
	if members == nil {
		return m
	}
	isDeclared := func(have policy.Member) bool {
		return slices.ContainsFunc(members, func(want meshtypes.DeclaredMember) bool { return includesMember(want, have) })
	}
	m.Members = slices.DeleteFunc(m.Members, func(have policy.Member) bool {
		return have.Organisation == m.Organisation && !isDeclared(have)
	})
	return s.withMembers(m, members)
}

// includesMember reports whether have, a member of this organisation, is the gateway that m declares, or belongs to the pool
// that m declares.
func includesMember(m meshtypes.DeclaredMember, have policy.Member) bool {
	if m.Site != have.Site {
		return false
	}
	if isPool := m.Gateway == ""; isPool {
		outsidePool := cidr.Without(have.Granted, m.Prefixes)
		return len(outsidePool) == 0
	}
	return m.Gateway == have.Gateway
}

// withMembers returns a copy of m in which the given members have their declared grants. It adds the members that m lacks.
// A pool without members is added as one member that has all prefixes of the pool.
func (s *Service) withMembers(m policy.Mesh, members []meshtypes.DeclaredMember) policy.Mesh {
	m.Members = slices.Clone(m.Members)
	for _, want := range members {
		i := slices.IndexFunc(m.Members, func(have policy.Member) bool {
			return have.Organisation == m.Organisation && includesMember(want, have)
		})
		if i < 0 {
			i = len(m.Members)
			m.Members = append(m.Members, s.newMember(want))
		} else if want.Gateway == "" {
			continue // The pool has members, which keep their own grants.
		}
		member := &m.Members[i]
		member.Granted = want.Prefixes
		member.Prefixes = append(slices.Clone(want.Prefixes), cidr.Host(member.Overlay))
		member.Attached = cidr.Intersect(member.Attached, want.Prefixes) // Its attached routers keep only the addresses that stay granted.
		member.Domains = want.Domains
		member.NotInternet = nil
		if want.Exit { // For an exit node, the internet is all addresses except the private ranges and its own grants.
			member.NotInternet = cidr.Normalize(slices.Concat(site.Private, want.Prefixes))
		}
	}
	return m
}

// newMember returns a member that has no record yet, with an arbitrary overlay address of the organisation.
func (s *Service) newMember(m meshtypes.DeclaredMember) policy.Member {
	name := m.Gateway
	if name == "" {
		name = fmt.Sprint(m.Site, m.Prefixes)
	}
	return policy.Member{
		Organisation: s.cfg.Policies.OwnOrganisation(), Site: m.Site, Gateway: m.Gateway, Standalone: m.Gateway == "",
		Overlay: trust.OverlayAddr(s.cfg.Self.Mesh, s.cfg.Self.Chain().Delegation.Organisation, sha256.Sum256([]byte(name))),
	}
}

// withBoundary gives the members the default verdict of a document.
func withBoundary(m policy.Mesh, boundary *policy.Boundary) policy.Mesh {
	m.Members = slices.Clone(m.Members)
	for i, member := range m.Members {
		m.Members[i].Default = append(boundary.Rules(m.Organisation), member.Default...)
	}
	return m
}

// stateOf returns the state before or after a change, as an argument for policy.Diff.
// rules must already end with the default verdict of the boundary, so the members do not get that verdict again.
func stateOf(m policy.Mesh, rules []policy.Rule, boundary *policy.Boundary) policy.State {
	if boundary == nil {
		return policy.State{Mesh: m, Rules: rules}
	}
	return policy.State{Mesh: m, Rules: rules, Imports: boundary.Imports}
}
