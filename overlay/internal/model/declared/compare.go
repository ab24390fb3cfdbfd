package declared

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ParseACL parses an ACL. Its messages name positions in s.File, unless s.ACLLine is zero.
func ParseACL(s meshtypes.FileSource, acl string) (*policy.File, error) {
	if s.ACLLine == 0 {
		return policy.ParseFile("acl", acl)
	}
	return policy.ParsePart(s.File, acl, s.ACLLine)
}

// Comparison is the result of Compare.
type Comparison struct {
	Changes     []string                     // the lines that differ
	Connections []meshtypes.ConnectionChange // the connections whose verdict differs
	Warnings    []string
	Digest      string // identifies the later ACL together with its boundary
}

// Incomplete is the warning about a list of connections that policy.Diff has cut short.
const Incomplete = "the list of connections is not complete, because the members and rules have too many combinations"

// Compare checks the description after, and returns its differences from the description before: the lines that change,
// and the connections that the ACL then allows or denies differently. The check fails for an ACL that does not parse,
// that names an unknown site or organisation, or that fails its own tests.
//
// Compare needs no running mesh. It builds the members from the sites of the descriptions. A file does not describe other
// organisations, so invented members, the stand-ins, represent them.
func Compare(ctx context.Context, before, after Organisation, beforeSource, afterSource meshtypes.FileSource) (Comparison, error) {
	if before.Name != after.Name {
		return Comparison{}, fmt.Errorf("%s is for organisation %s, and %s is for %s", beforeSource.File, before.Name, afterSource.File, after.Name)
	}
	old, errOld := ParseACL(beforeSource, before.ACL)
	next, errNext := ParseACL(afterSource, after.ACL)
	if err := errors.Join(errOld, errNext); err != nil {
		return Comparison{}, err
	}
	out := Comparison{Digest: after.Boundary.Digest(next.Text, after.Name)}
	for _, c := range Changes(before, after) {
		out.Changes = append(out.Changes, c.String())
	}
	// A description without sites says nothing about the members, so it takes the sites of the other description.
	if after.Sites == nil && before.Sites != nil {
		out.Changes = append(out.Changes, Change{Removed, Line{Text: "the key sites, so apply no longer compares the members"}}.String())
		after.Sites = before.Sites
	}
	if before.Sites == nil {
		before.Sites = after.Sites
	}
	if after.Sites == nil {
		out.Warnings = []string{"neither file has sites, so the names, the tests and the connections are not checked"}
		return out, nil
	}
	others := standIns(before, after, old, next)
	oldMesh, nextMesh := before.mesh(others), after.mesh(others)
	if unknown := nextMesh.UnknownNames(slices.Concat(next.Rules, next.Tests)); len(unknown) > 0 {
		return out, fmt.Errorf("%s: the file has no %s: correct the name or delete its rules, or write site:ORGANISATION/NAME for a site of another organisation",
			afterSource.File, strings.Join(unknown, ", "))
	}
	if after.ACL != before.ACL {
		if err := next.CheckAllowRules(nextMesh); err != nil {
			return out, err
		}
	}
	skipped := dropUndecidableTests(next, nextMesh)
	warnings, err := next.Check(ctx, nextMesh)
	if err != nil {
		return out, err
	}
	var complete bool
	out.Warnings = append(skipped, warnings...)
	out.Connections, complete = policy.Diff(ctx, before.state(oldMesh, old), after.state(nextMesh, next))
	for i, c := range out.Connections { // the addresses of stand-ins are invented, so the output hides them
		out.Connections[i].From = standInAddress.ReplaceAllString(c.From, "")
		out.Connections[i].To = standInAddress.ReplaceAllString(c.To, "")
	}
	if !complete {
		out.Warnings = append(out.Warnings, Incomplete)
	}
	return out, ctx.Err()
}

// state returns the description as an argument of policy.Diff. The boundary's rules for the default verdict come last.
func (o Organisation) state(m policy.Mesh, acl *policy.File) policy.State {
	return policy.State{Mesh: m, Rules: slices.Concat(acl.Rules, o.Boundary.Rules(o.Name)), Imports: withStandIns(o.Boundary.Imports)}
}

// mesh returns a mesh that has the members others, and one member for each gateway and each pool of the description.
func (o Organisation) mesh(others []policy.Member) policy.Mesh {
	m := policy.Mesh{Organisation: o.Name, Internet: site.Internet, Members: slices.Clone(others)}
	add := func(member policy.Member) {
		member.Default = o.Boundary.Rules(o.Name)
		m.Members = append(m.Members, member)
	}
	for _, s := range o.Sites {
		for _, g := range s.Gateways {
			member := newMember(o.Name, s.Name, g.Name, g.Prefixes)
			member.Domains = g.Domains
			if g.Exit { // for an exit node, every destination is the internet, except private ranges and its own prefixes
				member.NotInternet = cidr.Normalize(slices.Concat(site.Private, g.Prefixes))
			}
			add(member)
		}
		for _, p := range s.Pools {
			member := newMember(o.Name, s.Name, SitePool{s.Name, p}.String(), PoolPrefixes(p))
			member.Standalone = true // the members of a pool are not connected to the networks of their site
			add(member)
		}
	}
	return m
}

// newMember returns a member with the granted prefixes. A file has no keys, so the overlay address derives from the name.
func newMember(organisation, site, gateway string, granted []netip.Prefix) policy.Member {
	overlay := trust.OverlayAddr(trust.MeshID{}, organisation, sha256.Sum256([]byte(gateway)))
	return policy.Member{
		Organisation: organisation, Site: site, Gateway: gateway, Overlay: overlay,
		Granted: granted, Prefixes: append(slices.Clone(granted), cidr.Host(overlay)),
	}
}
