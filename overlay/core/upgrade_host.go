package core

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// CheckFirewall returns an error that matches errors.ErrUnsupported if the kernel lacks the nftables that DeviceTUN needs.
func CheckFirewall(link string) error { return router.CheckFirewall(link) }

// UnlistedDestinations takes the status of a gateway of release 0.6.0 that runs on this host. It returns the destinations
// that the gateway reaches through an uplink unencrypted, and that listed, the next Config.Unencrypted, lacks.
// attached are the interfaces of its attached peers.
func UnlistedDestinations(s Status, attached []string, listed []netip.Prefix) ([]netip.Prefix, error) {
	facts, err := hostnet.ReadFacts(s.Self.Interface)
	if err != nil {
		return nil, err
	}
	targets, err := fw.DNATTargets(append([]string{s.Self.Interface}, attached...)...)
	if err != nil {
		return nil, err
	}
	g := lastRelease(s, attached)
	g.DNATTargets = targets
	return slices.DeleteFunc(g.Unencrypted(facts), func(p netip.Prefix) bool { return cidr.CoveredBy(p, cidr.Normalize(listed)) }), nil
}

// HostResolvers returns the DNS servers of this host, which the imports of a gateway with DeviceTUN must not capture.
func HostResolvers() []netip.Addr { return reconcile.ReadResolvers(reconcile.ResolverFiles) }

// MissingImports takes the status and the document of a gateway of release 0.6.0. It returns the entries that the document
// needs so that this release keeps the routes that contain one of the resolvers. accept is the next Config.Imports.
func MissingImports(s Status, d Document, accept []Import, resolvers []netip.Addr) (missing []Import) {
	old := engine.ImportFilter{Accept: accept, Declared: d.Imports, Founder: s.Mesh.Name, Organisation: s.Self.Organisation}
	next := old
	next.Resolvers = resolvers
	for _, r := range s.Routes {
		i := slices.IndexFunc(s.Peers, func(p PeerStatus) bool { return p.Gateway == r.Gateway && p.Site == r.Site })
		if i < 0 {
			continue
		}
		organisation := s.Peers[i].Organisation
		imports := func(f engine.ImportFilter) bool {
			return slices.Contains(f.AppendAccepted(nil, organisation, r.Prefix), r.Prefix)
		}
		if imports(old) && !imports(next) {
			missing = append(missing, Import{Prefix: r.Prefix, From: cmp.Or(organisation, s.Mesh.Name)})
		}
	}
	return missing
}

// StoreProtection writes what RestoreProtection needs into the store of a gateway of release 0.6.0 that runs on this host,
// which does not do so itself. The other arguments are those of UnlistedDestinations.
func StoreProtection(store *DirStore, s Status, attached []string, listed []netip.Prefix) error {
	return lastRelease(s, attached).StoreProtection(stateDir(store), listed)
}

func lastRelease(s Status, attached []string) router.LastRelease {
	g := router.LastRelease{
		Interface:     s.Self.Interface,
		Attached:      attached,
		Port:          s.Self.Port,
		Remote:        slices.Clone(s.Pools),
		Announced:     s.Self.Map.Behind(convert(s.Self.Routes, func(r Route) netip.Prefix { return r.Prefix })),
		Granted:       s.Self.Map.Behind(s.Self.Granted),
		AssumesRouter: slices.ContainsFunc(s.Findings, func(f Finding) bool { return f.Check.String() == "beside-router" }),
		UsesExit:      s.Self.ExitNode != "",
	}
	for _, r := range s.Routes {
		if !cidr.CoveredBy(r.Prefix, s.Self.Granted) {
			g.Remote = append(g.Remote, r.Prefix)
		}
	}
	for _, u := range s.Unreachable {
		g.Remote = append(g.Remote, u.Prefix)
	}
	for _, r := range s.Refused {
		if !r.Filtered {
			g.Refused = append(g.Refused, r.Prefix)
		}
	}
	return g
}
