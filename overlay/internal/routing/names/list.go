package names

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Site are the names of one site. JSON-stable.
type Site struct {
	Site       string               `json:"site"`
	Zone       string               `json:"zone"`                 // SITE.MESH.internal
	Hosts      []meshtypes.HostName `json:"hosts"`                // sorted, with the names of its gateways
	Server     bool                 `json:"server,omitempty"`     // its own DNS server answers for other names
	Incomplete bool                 `json:"incomplete,omitempty"` // its current names could not be fetched

	Domains []Domain `json:"domains,omitempty"`
}

// List returns the names of all sites, sorted. It fetches the zones that are not current.
func (s *Service) List(ctx context.Context) []Site {
	ctx, cancel := context.WithTimeout(ctx, 2*queryTimeout)
	defer cancel()
	seen := map[string]bool{label(s.self()): true}
	for _, r := range s.cfg.Registry.All() {
		seen[label(r)] = true
	}
	sites := make([]Site, len(seen))
	var group errgroup.Group
	group.SetLimit(parallelFetches)
	for i, name := range slices.Sorted(maps.Keys(seen)) {
		group.Go(func() error { sites[i] = s.list(ctx, name); return nil })
	}
	_ = group.Wait() // no function returns an error
	return slices.DeleteFunc(sites, func(listed Site) bool { return listed.Site == "" })
}

// list returns the names of the site with a label. The result has no Site if the site has no gateway that is a member.
func (s *Service) list(ctx context.Context, name string) (out Site) {
	sources, complete := s.loadZones(ctx, s.siteGateways(name))
	for _, g := range sources {
		out.Domains = slices.Clone(s.domains().granted[site.Of(g.Chain)])
		out.Site = g.Chain.Certificate.Site
		out.Zone = strings.TrimSuffix(s.origin(g.Record), ".")
		out.Hosts = slices.AppendSeq(out.Hosts, g.hosts)
		out.Server = out.Server || g.zone.Server
	}
	slices.SortFunc(out.Hosts, func(a, b meshtypes.HostName) int { return cmp.Or(cmp.Compare(a.Name, b.Name), a.Addr.Compare(b.Addr)) })
	out.Hosts = slices.Compact(out.Hosts)
	out.Incomplete = !complete
	return out
}
