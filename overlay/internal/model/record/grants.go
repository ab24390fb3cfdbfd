package record

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
)

// grantIndex finds the sites whose grants contain an address. The zero value is empty.
type grantIndex struct {
	sites lpm.Table[[]holder]
}

// holder says how many gateways of a site were granted a prefix.
type holder struct {
	site     string
	gateways int
}

// add counts the grants of a record: n is 1 to add them, -1 to remove them.
func (g *grantIndex) add(r *Record, n int) {
	site := r.Chain.Certificate.Site
	for _, grant := range r.Chain.Certificate.Grants {
		holders, _ := g.sites.Get(grant.Prefix)
		at := slices.IndexFunc(holders, func(h holder) bool { return h.site == site })
		if at < 0 {
			at = len(holders)
			holders = append(holders, holder{site: site})
		}
		holders[at].gateways += n
		if holders[at].gateways == 0 {
			holders = slices.Delete(holders, at, at+1)
		}
		if len(holders) == 0 {
			g.sites.Delete(grant.Prefix)
		} else {
			g.sites.Insert(grant.Prefix, holders)
		}
	}
}

// at calls yield for the sites with a grant that contains addr, longest prefix first, until
// yield returns false. A site may be reported more than once.
func (g *grantIndex) at(addr netip.Addr, yield func(site string) bool) {
	if addr.Zone() != "" {
		return // no prefix contains an address with a zone
	}
	for _, holders := range g.sites.Supernets(netip.PrefixFrom(addr, addr.BitLen())) {
		for _, h := range holders {
			if !yield(h.site) {
				return
			}
		}
	}
}
