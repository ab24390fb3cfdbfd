package overlay

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/records/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Import is an entry of the import filter.
type Import struct {
	// Prefix accepts the routes that lie within it.
	Prefix netip.Prefix `json:"prefix"`
	// From is the organisation that must announce them; the founder's has the name of the mesh. Grants of other
	// organisations then win no conflict against these routes here. Empty means any organisation.
	From string `json:"from,omitempty"`
}

// SetAccept replaces the import filter: it sets Config.Accept and empties Config.Imports.
func (m *Mesh) SetAccept(accept []netip.Prefix) error {
	return m.setImports(engineImports(accept, nil))
}

// SetImports replaces the import filter: it sets Config.Imports and empties Config.Accept.
func (m *Mesh) SetImports(imports []Import) error { return m.setImports(engineImports(nil, imports)) }

func (m *Mesh) setImports(imports []engine.Import) error {
	if err := cmp.Or(loop.Closed(m.stopped), checkImports(imports)); err != nil {
		return err
	}
	m.reconciler.SetImports(imports)
	return nil
}

// InitialGrants returns the granted prefixes that this gateway already had at its start; with Config.Strict, at its first
// start with Config.Strict. A strict gateway announces other grants only if Config.Routes or SetRoutes lists them.
func (m *Mesh) InitialGrants() []netip.Prefix { return m.publisher.InitialGrants() }

func engineImports(accept []netip.Prefix, imports []Import) []engine.Import {
	return append(convert(accept, func(p netip.Prefix) engine.Import { return engine.Import{Prefix: p} }),
		convert(imports, func(i Import) engine.Import { return engine.Import(i) })...)
}

func checkImports(imports []engine.Import) error {
	var errs []error
	for _, i := range imports {
		if p := i.Prefix; !p.IsValid() || p != p.Masked() {
			errs = append(errs, fmt.Errorf("accept %v: want a prefix without host bits", p))
		}
		if err := wire.CheckName(i.From); i.From != "" && err != nil {
			errs = append(errs, fmt.Errorf("accept %v from %q: %w", i.Prefix, i.From, err))
		}
	}
	return errors.Join(errs...)
}

// checkBoundary validates the settings that say what other gateways may do here.
func (c Config) checkBoundary() error {
	errs := []error{checkImports(engineImports(c.Accept, c.Imports))}
	for _, site := range c.TrustEphemeral {
		for _, name := range strings.SplitN(site, "/", 2) {
			if err := wire.CheckName(name); err != nil {
				errs = append(errs, fmt.Errorf("trust ephemeral %q: %w; want SITE or ORGANISATION/SITE", site, err))
			}
		}
	}
	return errors.Join(errs...)
}
