package router

import (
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
	Remote []netip.Prefix // the prefixes of other sites
	// Announced and Granted are the prefixes of this site, with their addresses on the host.
	Announced, Granted []netip.Prefix
	AssumesRouter      bool // the gateway has assumed that its default routes lead into the site
	UsesExit           bool
}

// RTPROT_RA and RTPROT_DHCP of rtnetlink.h. Release 0.6.0 has already dropped the packets of such routes.
const (
	protocolRA   = 9
	protocolDHCP = 16
)

// Unencrypted returns the destinations that the gateway reaches through an uplink now, and that this release reaches only
// if Config.Unencrypted lists them.
func (g LastRelease) Unencrypted(facts hostnet.Facts) (needed []netip.Prefix) {
	uplinks := hostnet.Links(facts.AllUplinks())
	intoSite := uplinksIntoSite(facts, g.Granted)
	e := fw.Egress{Uplinks: uplinks, Mesh: g.Remote, Own: g.Announced}
	permitted := permittedOnUplinks(facts, e, g.Granted, nil)
	routes := slices.Concat(facts.SpecificRoutes(everywhere[0]), facts.SpecificRoutes(everywhere[1]))
	var routed []netip.Prefix // what does not follow a default route
	for _, r := range routes {
		routed = append(routed, r.Prefix)
		isPushed := r.Protocol == protocolRA || r.Protocol == protocolDHCP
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
		}
	}
	if !g.AssumesRouter || len(intoSite) > 0 {
		return cidr.Normalize(needed)
	}
	for _, a := range hostAddresses(facts) {
		routed = append(routed, a.Prefix)
	}
	for _, p := range g.Announced {
		if !cidr.CoveredBy(p, cidr.Normalize(routed)) {
			needed = append(needed, p)
		}
	}
	return cidr.Normalize(needed)
}
