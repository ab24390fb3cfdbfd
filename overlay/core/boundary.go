package core

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
)

// Import is an entry of the import filter, with which a gateway limits the routes and DNS domains that it accepts from
// other sites. An entry has either a prefix or a domain.
//
// An empty filter accepts everything. A filter with any entry accepts only the domains that it lists. Routes are
// restricted only if an entry has a prefix. A filter with only 10.0.0.0/8 thus accepts the routes within that prefix and
// no domain. A filter with only corp.example accepts that domain and all routes.
type Import struct {
	// Prefix accepts the routes that lie within it.
	Prefix netip.Prefix `json:"prefix,omitzero"`
	// From is the organisation that must announce the routes; empty means any organisation. The founder's organisation has
	// the name of the mesh. If the grant of another organisation overlaps these routes, that grant does not win at this gateway.
	From string `json:"from,omitempty"`
	// Domain accepts the granted DNS domains that lie within it, in place of Prefix. It is in lower case, without the final dot.
	Domain string `json:"domain,omitempty"`
}

// InitialGrants returns the granted prefixes that this gateway already had at its start. With Config.Strict, these are
// the prefixes of its first start with Config.Strict. A strict gateway announces a later grant only if Config.Routes or
// SetRoutes lists it, so that an issuer alone cannot make the gateway announce more.
func (m *Mesh) InitialGrants() []netip.Prefix { return m.publisher.InitialGrants() }

// allImports merges Config.Accept and Config.Imports into one filter.
func allImports(accept []netip.Prefix, imports []Import) []Import {
	return append(convert(accept, func(p netip.Prefix) Import { return Import{Prefix: p} }), imports...)
}

// engineImports returns the import filter for package engine, which computes the routes: the entries that have a prefix.
func engineImports(imports []Import) []engine.Import {
	prefixes := slices.DeleteFunc(slices.Clone(imports), func(i Import) bool { return i.Domain != "" })
	return convert(prefixes, func(i Import) engine.Import { return engine.Import{Prefix: i.Prefix, From: i.From} })
}

// domainImports returns the import filter for domains. An entry for a prefix stays in the result without a domain, because
// any entry makes the filter restrict the domains.
func domainImports(imports []Import) []names.Import {
	return convert(imports, func(i Import) names.Import { return names.Import{Domain: i.Domain, From: i.From} })
}

func checkImports(imports []Import) error {
	var errs []error
	for _, i := range imports {
		switch p := i.Prefix; {
		case i.Domain != "" && p.IsValid():
			errs = append(errs, fmt.Errorf("accept %v and %q: want a prefix or a domain in one entry", p, i.Domain))
		case i.Domain != "":
			errs = append(errs, CheckDomain(i.Domain))
		case !p.IsValid() || p != p.Masked():
			errs = append(errs, fmt.Errorf("accept %v: want a prefix without host bits", p))
		}
		if i.From == "" {
			continue
		}
		if err := wire.CheckName(i.From); err != nil {
			errs = append(errs, fmt.Errorf("accept %s from %q: %w", cmp.Or(i.Domain, i.Prefix.String()), i.From, err))
		}
	}
	return errors.Join(errs...)
}

func (c Config) checkTrustEphemeral() error {
	var errs []error
	for _, site := range c.TrustEphemeral {
		for _, name := range strings.SplitN(site, "/", 2) {
			if err := wire.CheckName(name); err != nil {
				errs = append(errs, fmt.Errorf("trust ephemeral %q: %w; want SITE or ORGANISATION/SITE", site, err))
			}
		}
	}
	return errors.Join(errs...)
}
