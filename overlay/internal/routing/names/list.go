package names

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

// Site is the names of one site.
type Site struct {
	Name       string
	Origin     string // SITE.MESH.internal
	Hosts      []Host // sorted
	Server     bool   // its own DNS server answers for other names
	Incomplete bool   // the current zone of one of its gateways could not be fetched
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
	_ = group.Wait()
	return slices.DeleteFunc(sites, func(site Site) bool { return site.Name == "" })
}

func (s *Service) list(ctx context.Context, name string) (site Site) {
	sources, complete := s.load(ctx, s.site(name))
	for _, g := range sources {
		site.Name, site.Origin = g.Chain.Certificate.Site, strings.TrimSuffix(s.origin(g.Record), ".")
		site.Hosts, site.Server = slices.AppendSeq(site.Hosts, g.hosts), site.Server || g.zone.Server
	}
	slices.SortFunc(site.Hosts, func(a, b Host) int { return cmp.Or(cmp.Compare(a.Name, b.Name), a.Addr.Compare(b.Addr)) })
	site.Hosts, site.Incomplete = slices.Compact(site.Hosts), !complete
	return site
}
