package engine

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ImportFilter says which prefixes of other sites this gateway routes into the mesh. The zero value accepts all.
//
// A route has to pass two lists. Declared comes from the document, the file that describes this gateway's whole
// organisation. Accept comes from the configuration of this gateway. Without an Accept list, Strict can refuse the
// risky prefixes instead.
type ImportFilter struct {
	// Accept is the operator's list. If it is not empty, a route must lie within an entry, and Strict has no effect.
	Accept []meshtypes.Import
	// Declared is the list of the organisation's document, for the routes of other organisations. The other fields only
	// narrow it. Nil means all routes, and empty means none.
	Declared []meshtypes.Import
	// Founder is the name that Import.From has for the organisation with the empty name.
	Founder string
	// Strict refuses the prefixes that have a Risk, except those that are delegated to this gateway's organisation.
	Strict bool
	// Resolvers are the DNS servers of this host.
	Resolvers []netip.Addr
	// Organisation is the name of this gateway's organisation. Ranges are the address ranges that the root CA has
	// delegated to the issuer of this gateway's certificate.
	Organisation string
	Ranges       []netip.Prefix
}

// isOwn reports whether the prefix p of the organisation org belongs to this gateway's organisation. The name alone is
// not enough: p must also lie within f.Ranges. These come from this gateway's own certificate chain, so another
// delegation with the same name does not widen them.
func (f ImportFilter) isOwn(org string, p netip.Prefix) bool {
	return org == f.Organisation && cidr.CoveredBy(p, f.Ranges)
}

// AppendGuarded appends to out the parts of an organisation's grant that must not follow a default route.
// In general, these are the parts that the filter accepts. A grant of this gateway's own organisation is included even if
// the filter refuses it, but then without the addresses of f.Resolvers, so that this host still reaches its DNS servers.
func (f ImportFilter) AppendGuarded(out []netip.Prefix, org string, grant netip.Prefix) []netip.Prefix {
	if !f.isOwn(org, grant) || f.refusal(org, grant) == "" {
		return f.AppendAccepted(out, org, grant)
	}
	var resolvers []netip.Prefix
	for _, addr := range f.Resolvers {
		resolvers = append(resolvers, cidr.Host(addr))
	}
	return append(out, cidr.Subtract(grant, resolvers)...)
}

// Risk says why a route for p may capture traffic that is not meant for the mesh, or returns "". A prefix has no risk
// once the operator has written an accept list.
func (f ImportFilter) Risk(p netip.Prefix) string {
	switch i := slices.IndexFunc(f.Resolvers, p.Contains); {
	case len(f.Accept) > 0: // the operator has chosen the prefixes
	case i >= 0:
		return fmt.Sprintf("contains %v, a DNS server of this host", f.Resolvers[i])
	case !cidr.CoveredBy(p, site.Private):
		return "is a public prefix"
	}
	return ""
}

// refusal says why a route of an organisation is not imported, or returns "".
func (f ImportFilter) refusal(org string, p netip.Prefix) string {
	// The founder, whose name is empty, has no limit on its ranges, so they do not exempt a prefix from Strict.
	delegated := org != "" && f.isOwn(org, p)
	switch {
	case !f.declares(org, p):
		return "not within the imports of the organisation"
	case f.capturesResolver(org, p):
		return fmt.Sprintf("it %s, and no entry of the imports has it together with its organisation", f.Risk(p))
	case f.Strict && !delegated && f.Risk(p) != "":
		return fmt.Sprintf("it %s, which strict imports only with an accept list", f.Risk(p))
	case len(f.Accept) == 0 || f.inAcceptList(org, p):
		return ""
	case slices.ContainsFunc(f.Accept, func(i meshtypes.Import) bool { return within(p, i.Prefix) }):
		return "the accept list has it only from another organisation"
	}
	return "not within the accept list"
}

// remedy says how to import a route that the filter refuses. The accept list only narrows the imports of the organisation.
func (f ImportFilter) remedy(org string, p netip.Prefix) string {
	if !f.declares(org, p) || f.capturesResolver(org, p) {
		return fmt.Sprintf("if it is needed here, add {prefix: %v, from: %s} to the imports in the organisation's file, "+
			"and run meshd apply on an issuer", p, cmp.Or(org, f.Founder))
	}
	return "if it is needed here, list it in \"accept:\", together with all other prefixes that this site needs"
}

// capturesResolver reports whether a route of another organisation contains a DNS server of this host, although the
// operator has not chosen that organisation for it. An entry for any organisation is no such choice.
func (f ImportFilter) capturesResolver(org string, p netip.Prefix) bool {
	if f.Declared == nil || org == f.Organisation || len(f.Accept) > 0 || !slices.ContainsFunc(f.Resolvers, p.Contains) {
		return false
	}
	return !slices.ContainsFunc(f.Declared, func(i meshtypes.Import) bool {
		return i.From != "" && within(p, i.Prefix) && f.appliesTo(i, org)
	})
}

// inAcceptList reports whether an entry of the accept list covers a route of an organisation.
func (f ImportFilter) inAcceptList(org string, p netip.Prefix) bool {
	return slices.ContainsFunc(f.Accept, func(i meshtypes.Import) bool { return within(p, i.Prefix) && f.appliesTo(i, org) })
}

// declares reports whether the organisation's document imports the route p of org. The document does not restrict the
// routes of this gateway's own organisation.
func (f ImportFilter) declares(org string, p netip.Prefix) bool {
	if f.Declared == nil || org == f.Organisation {
		return true
	}
	return slices.ContainsFunc(f.Declared, func(i meshtypes.Import) bool { return within(p, i.Prefix) && f.appliesTo(i, org) })
}

// prefers reports whether the document or the accept list imports p from org, and not from the organisation rival.
func (f ImportFilter) prefers(org, rival string, p netip.Prefix) bool {
	if !f.declares(org, p) {
		return false
	}
	if !f.declares(rival, p) {
		return true
	}
	return f.inAcceptList(org, p) && !f.inAcceptList(rival, p)
}

// appliesTo reports whether an import accepts routes from org. The founder's organisation has the empty name.
func (f ImportFilter) appliesTo(i meshtypes.Import, org string) bool {
	isFromFounder := org == "" && i.From == f.Founder
	return i.From == "" || i.From == org || isFromFounder
}

// AppendAccepted appends to out the parts of an organisation's grant that the filter accepts.
func (f ImportFilter) AppendAccepted(out []netip.Prefix, org string, grant netip.Prefix) []netip.Prefix {
	if f.refusal(org, grant) == "" {
		return append(out, grant)
	}
	// The grant as a whole is refused, but an entry of either list may accept a part of it.
	for _, i := range slices.Concat(f.Accept, f.Declared) {
		if within(i.Prefix, grant) && f.refusal(org, i.Prefix) == "" {
			out = append(out, i.Prefix)
		}
	}
	return out
}
