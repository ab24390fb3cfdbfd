package command

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// prefixesFor returns the prefixes that an attached peer must route to this gateway. These are the prefixes that the
// local daemon routes or knows of, and the prefixes in attached, which belong to this gateway's attached peers.
// behind reports whether a prefix lies behind the peer itself. Such a prefix is left out.
func prefixesFor(ctx context.Context, p *paths, attached []netip.Prefix, behind func(netip.Prefix) bool) ([]netip.Prefix, error) {
	routes, err := ctl.GetRoutes.Do(ctx, p.client(), ctl.None{})
	if errors.Is(err, ctl.ErrNotRunning) {
		return nil, cli.Hint(fmt.Errorf("the prefixes of the mesh are not known: %w", err),
			"--prefix CIDR, once for each prefix of the mesh, or start the daemon: meshd run"+p.flags()+runFlag(p))
	}
	if err != nil {
		return nil, explain(err, p)
	}
	out := peerRoutes(routes, attached, behind)
	if len(out) == 0 {
		return nil, cli.Hint(errors.New("the mesh has no prefix besides those behind the router"), "meshd routes lists the prefixes of the mesh; --prefix CIDR adds one that is not announced yet")
	}
	return out, nil
}

// peerRoutes computes the result of prefixesFor. It includes the sites and peers that are down at present, because a
// printed configuration stays in use permanently.
func peerRoutes(routes ctl.Routes, attached []netip.Prefix, behind func(netip.Prefix) bool) (out []netip.Prefix) {
	for _, route := range routes.Routes {
		if !behind(route.Prefix) {
			out = append(out, route.Prefix)
		}
	}
	for _, known := range slices.Concat(routes.Known, attached) {
		covered := slices.ContainsFunc(out, func(p netip.Prefix) bool { return p.Bits() <= known.Bits() && p.Overlaps(known) })
		if !covered && !behind(known) {
			out = append(out, known)
		}
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	return out
}

// configuredPeers returns the prefixes of all OpenVPN and WireGuard peers in a configuration.
func configuredPeers(c *conf.Config) []netip.Prefix {
	return attach.Desired{OpenVPN: c.OpenVPN, WireGuard: c.WireGuard}.Prefixes()
}
