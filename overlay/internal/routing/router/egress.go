package router

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// No packet for the mesh, and no decrypted packet from the mesh, may leave through an uplink. Routes alone cannot ensure
// that, because a DHCP server or a routing rule can override them. So the nftables table drops such packets (fw.Egress).
// There are three exceptions, which this file derives from the routes of the host:
//
//   - The uplink leads into the site, as at a gateway with one NIC beside the site's router (fw.Egress.IntoSite).
//   - A connected network or a route of the operator leads to the destination through the uplink (OnUplink and Routed).
//     A pushed route does not count, because the uplink's network controls it.
//   - The packet is a reply from an address of the uplink that is not in the mesh (Addresses).

// egressRules returns the rules that keep the unencrypted packets of the mesh off the uplinks. It also updates the findings
// check.BesideRouter and check.PushedRoute. onHost are the facts without the mapping, and meshSides are the mesh sides of the
// granted mappings.
func (h *kernel) egressRules(want State, onHost hostnet.Facts, inSite siteRoutes, meshSides []netip.Prefix) fw.Egress {
	facts := withoutAttached(onHost, want.Site.Attachments)
	announced := h.mapped(want).Behind(want.Announced)
	e := fw.Egress{Uplinks: h.uplinksSeen(facts), Ports: h.udpPorts()}
	// Mesh has the destinations that must stay off the uplinks: the prefixes of other sites, the attached prefixes, and the
	// mesh side of the mapped LANs. Own has the LANs, to which decrypted packets go.
	e.Mesh = cidr.Normalize(slices.Concat(want.Held(), inSite.unreachable, meshSides))
	e.Own = cidr.Normalize(announced)
	var assumed bool
	e.IntoSite, assumed = uplinksIntoSite(facts, announced, h.grantedOnHost(want))
	h.noteBesideRouter(e.IntoSite, assumed && len(e.Own) > 0)
	for _, r := range slices.Concat(want.LAN, inSite.viaLAN) { // Apply installs these routes after the rules
		if i, err := facts.OnLink(r.Via); err == nil {
			facts.LAN = append(slices.Clip(facts.LAN), hostnet.HostRoute{Prefix: r.Prefix, Interface: i.Name})
		}
	}
	e.Inner = innerLinks(facts, e)
	e.OnUplink = permittedOnUplinks(facts, e)
	slices.SortFunc(e.OnUplink, func(a, b fw.Subnet) int { return cmp.Or(a.Prefix.Compare(b.Prefix), cmp.Compare(a.Link, b.Link)) })
	e.Routed = routedPrivate(facts, e)
	h.cfg.Report.Set(check.PushedRoute, pushedWarnings(facts, e, want)...)
	for _, address := range hostAddresses(facts) {
		if slices.Contains(e.Uplinks, address.Link) && !cidr.CoveredBy(address.Prefix, announced) {
			e.Addresses = append(e.Addresses, address.Prefix)
		}
	}
	return e
}

// uplinksSeen returns the interfaces that have a default route in any table, or had such a route during this run.
// The egress rules are then already in place when a line comes back.
func (h *kernel) uplinksSeen(facts hostnet.Facts) []string {
	h.uplinks = slices.Concat(h.uplinks, hostnet.Links(facts.AllUplinks()))
	slices.Sort(h.uplinks)
	h.uplinks = slices.Compact(h.uplinks)
	if len(h.uplinks) > maxUplinks { // a host may give each new uplink another name
		h.uplinks = hostnet.Links(facts.AllUplinks())
	}
	return slices.Clone(h.uplinks)
}

// maxUplinks bounds the names that uplinksSeen remembers.
const maxUplinks = 32

// uplinksIntoSite returns the uplinks behind which hosts of the announced prefixes may be, as for a gateway beside the
// router of its site. These are the uplinks whose router has a granted address.
//
// If there is no such uplink and the gateway has no LAN of its own, the site must be behind one of the uplinks. The result
// then has all uplinks, and assumed is true. announced and granted have their addresses on the host.
func uplinksIntoSite(facts hostnet.Facts, announced, granted []netip.Prefix) (links []string, assumed bool) {
	uplinks := facts.AllUplinks()
	hasForeignRouter := func(r hostnet.HostRoute) bool { return !within(granted, r.NextHop) }
	links = hostnet.Links(slices.DeleteFunc(slices.Clone(uplinks), hasForeignRouter))
	if len(links) > 0 {
		return links, false
	}
	if hasOwnLAN(facts, announced) {
		return nil, false
	}
	return hostnet.Links(uplinks), len(uplinks) > 0
}

// hasOwnLAN reports whether a NIC other than an uplink leads to an announced prefix.
//
// A default router with a public address is seldom the router of the site. With such a router, less evidence of a LAN is
// enough: a bridge that leads to an announced prefix, or a running NIC that has no address yet.
func hasOwnLAN(facts hostnet.Facts, announced []netip.Prefix) bool {
	uplinks := facts.AllUplinks()
	hasPublicRouter := slices.ContainsFunc(uplinks, func(r hostnet.HostRoute) bool {
		if !r.NextHop.IsValid() { // PPP has no next hop
			return true
		}
		return r.NextHop.Is4() && !within(site.Private, r.NextHop)
	})
	var toAnnounced []string
	for _, p := range announced {
		for _, i := range facts.InterfaceFor(p) {
			toAnnounced = append(toAnnounced, i.Name)
		}
	}
	return slices.ContainsFunc(facts.Interfaces, func(i hostnet.Interface) bool {
		isNIC := i.Reach == hostnet.ReachWire
		hasAddress := slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr().IsGlobalUnicast() })
		switch {
		case i.Loopback, i.Ours, slices.Contains(hostnet.Links(uplinks), i.Name): // never a LAN
			return false
		case slices.Contains(toAnnounced, i.Name):
			return isNIC || (hasPublicRouter && i.Bridge)
		case hasAddress, i.Lower, !i.Running, i.Virtual == hostnet.VirtualCable: // has another use, or is down
			return false
		}
		return isNIC && hasPublicRouter // a running NIC without an address
	})
}

// noteBesideRouter sets or clears the note that uplinksIntoSite has only assumed that links lead into the site.
func (h *kernel) noteBesideRouter(links []string, assumed bool) {
	var notes []finding.Finding
	if assumed {
		notes = append(notes, finding.Finding{
			Note: true,
			Cause: fmt.Sprintf("this gateway has no LAN of its own, "+
				"so meshd assumes that the default route through %s leads into the site, "+
				"and sends decrypted packets for announced addresses there", strings.Join(links, " and ")),
			Fix: "none is needed beside the router of the site; " +
				"on a server without a LAN, add an unreachable route for each announced prefix",
		})
	}
	h.cfg.Report.Set(check.BesideRouter, notes...)
}

// innerLinks returns fw.Egress.Inner, the interfaces through which packets of the mesh may leave. The rules treat every other
// interface, except a tunnel, as an uplink.
//
// An interface is inner if it has a route for a prefix of the mesh, or if its packets do not follow the host's routes, as in
// a VRF or on a bridge with br_netfilter. The interfaces of containers come and go, so one pattern stands for all interfaces
// with similar names.
func innerLinks(facts hostnet.Facts, e fw.Egress) []string {
	routed := make(map[string]bool)
	for _, p := range cidr.Normalize(slices.Concat(e.Mesh, e.Own)) {
		for _, r := range slices.Concat(facts.SpecificRoutes(p), facts.SummaryRoutes(p)) {
			routed[r.Interface] = true
		}
	}
	var names, patterns, loopback []string
	for _, i := range facts.Interfaces {
		switch {
		case i.Ours || slices.Contains(e.Uplinks, i.Name): // the overlay interface and the uplinks are never inner links
		case i.Loopback:
			loopback = append(loopback, i.Name)
		case routed[i.Name] && i.Virtual == hostnet.VirtualCable:
			patterns = append(patterns, i.Name[:min(len(i.Name), patternLength)]+"*")
		case routed[i.Name], i.Bridge, i.Reach == hostnet.ReachInside:
			names = append(names, i.Name)
		}
	}
	slices.Sort(patterns)
	return slices.Concat(names, slices.Compact(patterns), loopback)
}

// patternLength is how many characters of an interface's name a pattern keeps. It fits the shortest prefix that the
// interfaces of containers have in common, which is Cilium's "lxc".
const patternLength = 3

// permittedOnUplinks returns fw.Egress.OnUplink: the parts of the mesh's prefixes that may leave through an uplink, because a
// route of the operator or a connected network leads there.
//
// A route for the prefix or for a part of it always counts. A route for a larger prefix (a summary) counts only for a prefix
// of this site. For a prefix of another site, the route into the overlay is more specific than the summary.
func permittedOnUplinks(facts hostnet.Facts, e fw.Egress) (permitted []fw.Subnet) {
	add := func(r hostnet.HostRoute, p netip.Prefix) {
		s := fw.Subnet{Link: r.Interface, Prefix: p}
		if isOperatorRoute(facts, r, e.Uplinks) && !slices.Contains(permitted, s) {
			permitted = append(permitted, s)
		}
	}
	for _, p := range slices.Concat(e.Mesh, e.Own) {
		for _, r := range facts.SpecificRoutes(p) {
			add(r, r.Prefix)
		}
	}
	for _, p := range e.Own {
		for _, r := range facts.SummaryRoutes(p) {
			add(r, p)
		}
	}
	return permitted
}

// routedPrivate returns fw.Egress.Routed: the private networks that are connected to an uplink, or that the operator routes
// through an uplink. DNAT may send decrypted packets there. The uplinks that lead into the site need no entry, because DNAT
// may use them for any private address.
func routedPrivate(facts hostnet.Facts, e fw.Egress) (routed []fw.Subnet) {
	byLink := make(map[string][]netip.Prefix)
	for _, p := range site.Private {
		for _, r := range slices.Concat(facts.SpecificRoutes(p), facts.SummaryRoutes(p)) {
			if isOperatorRoute(facts, r, e.Uplinks) && !slices.Contains(e.IntoSite, r.Interface) {
				byLink[r.Interface] = append(byLink[r.Interface], r.Prefix)
			}
		}
	}
	for _, link := range e.Uplinks {
		for _, p := range cidr.Normalize(byLink[link]) {
			routed = append(routed, fw.Subnet{Link: link, Prefix: p})
		}
	}
	return routed
}

// isOperatorRoute reports whether a route leads through an uplink, and is a route of the operator or of a connected network.
func isOperatorRoute(facts hostnet.Facts, r hostnet.HostRoute, uplinks []string) bool {
	return slices.Contains(uplinks, r.Interface) && !facts.IsPushed(r, uplinks)
}

// isPermitted reports whether an entry of fw.Egress.OnUplink permits all packets of a route.
func isPermitted(r hostnet.HostRoute, permitted []fw.Subnet) bool {
	return slices.ContainsFunc(permitted, func(s fw.Subnet) bool { return s.Link == r.Interface && cidr.Covers(s.Prefix, r.Prefix) })
}

// pushedWarnings warns of the routes from DHCP or router advertisements that take packets for other sites to an uplink.
func pushedWarnings(facts hostnet.Facts, e fw.Egress, want State) (found []finding.Finding) {
	for _, p := range e.Mesh {
		for _, r := range facts.SpecificRoutes(p) {
			if !facts.IsPushed(r, e.Uplinks) || isPermitted(r, e.OnUplink) || len(found) == maxOverrides {
				continue
			}
			if slices.Contains(want.Routes, r.Prefix) { // the route into the overlay has the lower metric
				continue
			}
			found = append(found, finding.Finding{
				Cause: fmt.Sprintf("the network of an uplink has pushed the route %v, "+
					"and meshd drops the packets for other sites that take this route, because they are not encrypted", r),
				Fix: "let the DHCP client or the receiver of router advertisements ignore that route; " +
					"if the route is intended, add it as a static route",
			})
		}
	}
	return found
}
