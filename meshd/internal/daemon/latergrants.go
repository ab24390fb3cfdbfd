package daemon

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay"
)

// laterGrants returns a note on the grants that an issuer has added, if no setting of this gateway mentions them. The
// default announces such a grant, and strict does not.
func (p *plan) laterGrants() []overlay.Finding {
	if p.conf.Routes != nil {
		return nil
	}
	byDefault := p.usable
	byDefault.Announce = nil
	later := slices.DeleteFunc(prefixesOf(byDefault.Base(p.granted)), func(g netip.Prefix) bool {
		for _, s := range p.accepted {
			if slices.ContainsFunc(s.Announce, g.Overlaps) {
				return true
			}
		}
		return slices.ContainsFunc(p.initial, func(i netip.Prefix) bool { return i.Bits() <= g.Bits() && i.Contains(g.Addr()) })
	})
	f := overlay.Finding{Check: "later-grant", Note: true}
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
	return []overlay.Finding{f}
}
