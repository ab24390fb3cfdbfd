package router

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// LastRelease describes a running gateway of release 0.6.0. That release takes most routes on an uplink for the operator's
// consent to unencrypted packets.
type LastRelease struct {
	Remote  []netip.Prefix // the prefixes of other sites
	Refused []netip.Prefix // further prefixes of other sites, which the gateway could not route
	// Announced and Granted are the prefixes of this site, with their addresses on the host.
	Announced, Granted []netip.Prefix
	DNATTargets        []netip.Prefix // where the host's DNAT rules may send a packet from a tunnel
	AssumesRouter      bool           // the gateway has assumed that its default routes lead into the site
	UsesExit           bool
	Interface          string
	Attached           []string // the interfaces of the attached peers
	Port               uint16
}

// StoreProtection stores the protection for the next boot, as a run of this release does. Release 0.6.0 stores only its kill
// switch, and its unreachable routes in the kernel say which prefixes it protects. unencrypted is the next Config.Unencrypted.
func (g LastRelease) StoreProtection(dir string, unencrypted []netip.Prefix) error {
	facts, factsErr := hostnet.ReadFacts(g.Interface)
	unreachable, guardErr := hostnet.NewGuard(g.Interface, slog.New(slog.DiscardHandler)).Prefixes()
	if err := errors.Join(factsErr, guardErr); err != nil {
		return err
	}
	facts.Interfaces = slices.DeleteFunc(facts.Interfaces, func(i hostnet.Interface) bool { return slices.Contains(g.Attached, i.Name) })
	e := fw.Egress{Uplinks: hostnet.Links(facts.AllUplinks()), Ports: []uint16{g.Port}, Unencrypted: unencrypted}
	e.Own = cidr.Normalize(g.Announced)
	// A LAN whose link is down has an unreachable route too, but it may be back at the next boot.
	isLAN := func(p netip.Prefix) bool {
		hasAddressIn := func(i hostnet.Interface) bool {
			return !i.Ours && slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return p.Contains(a.Prefix.Addr()) })
		}
		return cidr.CoveredBy(p, e.Own) && slices.ContainsFunc(facts.Interfaces, hasAddressIn)
	}
	e.Mesh = cidr.Normalize(append(slices.DeleteFunc(slices.Clone(unreachable), isLAN), g.inUplinkSubnets(facts)...))
	e = withExceptions(e, facts, g.Granted, cidr.Intersect(e.Mesh, e.Own))
	return storeProtection(dir, protection{Interface: g.Interface, Unreachable: unreachable, Egress: e})
}

// Unencrypted returns the destinations that the gateway reaches through an uplink now, and that this release reaches only
// if Config.Unencrypted lists them.
func (g LastRelease) Unencrypted(facts hostnet.Facts) (needed []netip.Prefix) {
	uplinks := hostnet.Links(facts.AllUplinks())
	intoSite := uplinksIntoSite(facts, g.Granted)
	e := fw.Egress{Uplinks: uplinks, Mesh: slices.Concat(g.Remote, g.inUplinkSubnets(facts)), Own: g.Announced}
	permitted, shared := permittedOnUplinks(facts, e, g.Granted, nil)
	for _, s := range shared {
		if !slices.Contains(permitted, s) { // the host route to a router needs no entry
			needed = append(needed, s.Prefix)
		}
	}
	routes := slices.Concat(facts.SpecificRoutes(everywhere[0]), facts.SpecificRoutes(everywhere[1]))
	var routed []netip.Prefix // what follows neither a default route nor a route of the provider
	// DNAT to a public address needs no entry.
	targets := cidr.Intersect(g.DNATTargets, site.Private)
	for _, r := range routes {
		isPushed := r.IsPushed() // release 0.6.0 has already dropped the packets of such a route
		leadsToProvider := slices.Contains(uplinks, r.Interface) && !staysInSite(facts, r, uplinks, g.Granted)
		if !isPushed || !leadsToProvider {
			routed = append(routed, r.Prefix)
		}
		isOurs := r.Protocol == hostnet.RouteProtocol
		if !slices.Contains(uplinks, r.Interface) || isPushed || isOurs || facts.IsConnected(r) {
			continue
		}
		isPermitted := slices.Contains(permitted, fw.Subnet{Link: r.Interface, Prefix: r.Prefix})
		bypassesExit := g.UsesExit && site.IsInternet(r.Prefix.Addr())
		if cidr.CoveredBy(r.Prefix, g.Remote) && !isPermitted || bypassesExit {
			needed = append(needed, r.Prefix)
		}
		if !slices.Contains(intoSite, r.Interface) && !hasSiteRouter(facts, r, g.Granted) {
			needed = append(needed, cidr.Intersect(g.Announced, []netip.Prefix{r.Prefix})...)
			needed = append(needed, following(r, routes, targets)...)
		}
	}
	if !g.AssumesRouter || len(intoSite) > 0 {
		return cidr.Normalize(needed)
	}
	for _, a := range hostAddresses(facts) {
		routed = append(routed, a.Prefix)
	}
	for _, p := range slices.Concat(g.Announced, targets) {
		if !cidr.CoveredBy(p, cidr.Normalize(routed)) {
			needed = append(needed, p)
		}
	}
	return cidr.Normalize(needed)
}

// inUplinkSubnets returns the refused prefixes that this release protects, although release 0.6.0 has no route for them.
func (g LastRelease) inUplinkSubnets(facts hostnet.Facts) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(g.Refused), func(p netip.Prefix) bool {
		return !facts.InUplinkSubnet(p) || slices.ContainsFunc(g.Granted, p.Overlaps)
	})
}

// following returns the parts of the targets for which r is the longest of the routes.
func following(r hostnet.HostRoute, routes []hostnet.HostRoute, targets []netip.Prefix) []netip.Prefix {
	parts := cidr.Intersect(targets, []netip.Prefix{r.Prefix})
	return slices.DeleteFunc(parts, func(p netip.Prefix) bool {
		return slices.ContainsFunc(routes, func(other hostnet.HostRoute) bool {
			return other.Prefix.Bits() > r.Prefix.Bits() && cidr.Covers(other.Prefix, p)
		})
	})
}
