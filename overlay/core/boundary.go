package core

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// InitialGrants returns the granted prefixes that this gateway already had at its start. With Config.Strict, these are
// the prefixes of its first start with Config.Strict. A strict gateway announces a later grant only if Config.Routes or
// SetRoutes lists it, so that an issuer alone cannot make the gateway announce more.
func (m *Mesh) InitialGrants() []netip.Prefix { return m.publisher.InitialGrants() }

// allImports merges Config.Accept and Config.Imports into one filter.
func allImports(accept []netip.Prefix, imports []Import) []Import {
	return append(convert(accept, func(p netip.Prefix) Import { return Import{Prefix: p} }), imports...)
}

// routeImports returns the import filter for package engine, which computes the routes: the entries that have a prefix.
func routeImports(imports []Import) []Import {
	return slices.DeleteFunc(slices.Clone(imports), func(i Import) bool { return i.Domain != "" })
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
