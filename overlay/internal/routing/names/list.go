package names

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Site is the names of one site.
type Site struct {
	Name       string
	Origin     string // SITE.MESH.internal
	Hosts      []Host // sorted
	Server     bool   // its own DNS server answers for other names
	Domains    []Domain
	Incomplete bool // the current zone of one of its gateways could not be fetched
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
	return slices.DeleteFunc(sites, func(listed Site) bool { return listed.Name == "" })
}

func (s *Service) list(ctx context.Context, name string) (out Site) {
	sources, complete := s.load(ctx, s.site(name))
	for _, g := range sources {
		out.Domains = s.domains().granted[site.Of(g.Chain)]
		out.Name, out.Origin = g.Chain.Certificate.Site, strings.TrimSuffix(s.origin(g.Record), ".")
		out.Hosts, out.Server = slices.AppendSeq(out.Hosts, g.hosts), out.Server || g.zone.Server
	}
	slices.SortFunc(out.Hosts, func(a, b Host) int { return cmp.Or(cmp.Compare(a.Name, b.Name), a.Addr.Compare(b.Addr)) })
	out.Hosts, out.Incomplete = slices.Compact(out.Hosts), !complete
	return out
}
