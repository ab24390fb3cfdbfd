package daemon

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// laterGrants returns a note on the prefixes that an issuer has added to this gateway's initial grants, if no setting of
// this gateway mentions them. By default the gateway announces such a prefix, and with strict it does not.
func (p *plan) laterGrants() []core.Finding {
	if p.conf.Routes != nil {
		return nil // the key announce decides
	}
	byDefault := p.usable
	byDefault.Announce = nil // Base then returns the granted prefixes that are not behind an attachment
	isExpected := func(granted netip.Prefix) bool {
		for _, s := range p.accepted {
			if slices.ContainsFunc(s.Announce, granted.Overlaps) {
				return true
			}
		}
		covers := func(initial netip.Prefix) bool {
			return initial.Bits() <= granted.Bits() && initial.Contains(granted.Addr())
		}
		return slices.ContainsFunc(p.initial, covers)
	}
	later := slices.DeleteFunc(prefixesOf(byDefault.BaseRoutes(p.granted)), isExpected)
	f := core.Finding{Check: check.LaterGrant, Note: true}
	listed := textfmt.List(later, len(later))
	switch {
	case len(later) == 0:
		return nil
	case p.conf.Strict:
		f.Cause = fmt.Sprintf("an issuer has granted %s, which strict does not announce", listed)
		f.Fix = "list all prefixes to export in announce"
	default:
		f.Cause = fmt.Sprintf("an issuer has granted %s, so this gateway announces it and forwards to it", listed)
		f.Fix = "to decide that here, list the prefixes to export in announce, or set strict: true"
	}
	return []core.Finding{f}
}
