package names

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// label returns the name of a gateway's site as one DNS label, with underscores in place of dots. With dots, site a.b
// would own a name in the zone of site b. No site name has an underscore, so the labels are unique.
func label(r *record.Record) string { return siteLabel(r.Chain.Certificate.Site) }

func siteLabel(name string) string { return strings.ReplaceAll(name, ".", "_") }

// origin returns the name of the zone of a gateway's site, with the final dot.
func (s *Service) origin(r *record.Record) string { return label(r) + "." + s.domain }

// siteGateways returns the gateways of the site with a label. Several organisations may have a site of that name. The
// label then belongs to this gateway's organisation, or else to the organisation that would win a conflict over a prefix.
func (s *Service) siteGateways(name string) (gateways []*record.Record) {
	for _, r := range append(s.labelled(name), s.self()) {
		switch {
		case label(r) != name || !s.cfg.Registry.IsMember(r): // This gateway is of another site, or r is not a member.
		case len(gateways) == 0 || s.precedes(r, gateways[0]): // r has the best right so far, and displaces the other site.
			gateways = []*record.Record{r}
		case peers.SameSite(r.Chain, gateways[0].Chain):
			gateways = append(gateways, r)
		}
	}
	return gateways
}

// precedes reports whether the organisation of a has the better right to a label than that of b.
func (s *Service) precedes(a, b *record.Record) bool {
	if ownA, ownB := s.cfg.Registry.SameOrganisation(a), s.cfg.Registry.SameOrganisation(b); ownA || ownB {
		return !ownB // This gateway's organisation wins. If both belong to it, neither precedes.
	}
	return a.Chain.Delegation.Claim().Before(b.Chain.Delegation.Claim())
}

// labelled returns the records of the other gateways whose site has a label, without leaves. The caller may append to the result.
func (s *Service) labelled(name string) []*record.Record {
	summary := s.cfg.Registry.Summary()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.indexed != summary {
		s.indexed = summary
		s.byLabel = make(map[string][]*record.Record)
		for _, r := range s.cfg.Registry.Find(func(r *record.Record) bool { return !s.isSelf(r) && !r.Leaf() }) {
			s.byLabel[label(r)] = append(s.byLabel[label(r)], r)
		}
	}
	return slices.Clip(s.byLabel[name])
}
