package router

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// No packet for the mesh, and no decrypted packet from the mesh, may leave through an uplink. Routes alone cannot ensure
// that, because a DHCP server or a routing rule can override them. So the nftables table drops such packets (fw.Egress).
// There are five exceptions:
//
//   - The operator has listed the destination (Config.Unencrypted). No route says that, because DHCP can install any route.
//   - The destination is a connected network of the uplink (fw.Egress.OnUplink and Routed). If another site has those
//     addresses, forwarded packets may go only to the uplink's router (Shared).
//   - The uplink is a VPN, and has a route for the destination besides its default route (OnUplink and Routed too).
//   - The destination is in this site, and the router has a granted address, as beside the site's router (IntoSite).
//   - The packet is a reply from an address of the uplink that is not in the mesh (Addresses).

// egressRules returns the rules that keep the unencrypted packets of the mesh off the uplinks.
// onHost are the facts without the mapping, and meshSides are the mesh sides of the granted mappings.
func (h *kernel) egressRules(want State, onHost hostnet.Facts, inSite siteRoutes, meshSides []netip.Prefix) fw.Egress {
	facts := withoutAttached(onHost, want.Site.Attachments)
	for _, r := range slices.Concat(want.LAN, inSite.viaLAN) { // Apply installs these routes after the rules
		if i, err := facts.OnLink(r.Via); err == nil {
			facts.LAN = append(slices.Clip(facts.LAN), hostnet.HostRoute{Prefix: r.Prefix, Interface: i.Name})
		}
	}
	e := fw.Egress{Uplinks: h.uplinksSeen(facts), Ports: h.udpPorts(), Unencrypted: h.cfg.Unencrypted}
	// Mesh has the destinations that must stay off the uplinks: the prefixes of other sites, the attached prefixes, and the
	// mesh side of the mapped LANs. Own has the LANs, to which decrypted packets go.
	e.Mesh = cidr.Normalize(slices.Concat(want.Held(), inSite.unreachable, meshSides))
	e.Own = cidr.Normalize(h.mapped(want).Behind(want.Announced))
	return withExceptions(e, facts, h.grantedOnHost(want), inSite.unreachable)
}

// withExceptions completes e, which has its Uplinks, Mesh and Own, with what follows from the routes of the host.
// attached are the parts of e.Mesh in this site.
func withExceptions(e fw.Egress, facts hostnet.Facts, granted, attached []netip.Prefix) fw.Egress {
	e.IntoSite = uplinksIntoSite(facts, granted)
	e.Inner, e.Bridges = innerLinks(facts, e)
	e.OnUplink, e.Shared = permittedOnUplinks(facts, e, granted, attached)
	e.Routed = routedPrivate(facts, e, granted)
	for _, address := range hostAddresses(facts) {
		if slices.Contains(e.Uplinks, address.Link) && !cidr.CoveredBy(address.Prefix, e.Own) {
			e.Addresses = append(e.Addresses, address.Prefix)
		}
	}
	return e
}

// uplinksSeen returns the interfaces that have a default route in any table, or had such a route since the last cleanup.
// The egress rules are then already in place when a line comes back, and a lease without a default route does not end them.
func (h *kernel) uplinksSeen(facts hostnet.Facts) []string {
	if !h.leaks.hasStoredUplinks {
		stored, _ := readProtection(h.cfg.Dir) // Apply replaces a damaged file
		h.uplinks = stored.Egress.Uplinks
		h.leaks.hasStoredUplinks = true
	}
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

// uplinksIntoSite returns the uplinks whose router has a granted address, as for a gateway beside the router of its site.
// granted has the addresses on the host.
func uplinksIntoSite(facts hostnet.Facts, granted []netip.Prefix) []string {
	return hostnet.Links(slices.DeleteFunc(facts.AllUplinks(), func(r hostnet.HostRoute) bool { return !hasSiteRouter(facts, r, granted) }))
}

// hasSiteRouter reports whether the next hop of a route has a granted address. A router with a link-local address counts
// if its link has a granted private subnet.
func hasSiteRouter(facts hostnet.Facts, r hostnet.HostRoute, granted []netip.Prefix) bool {
	if !r.NextHop.IsLinkLocalUnicast() {
		return within(granted, r.NextHop)
	}
	link, _ := facts.Interface(r.Interface)
	return slices.ContainsFunc(link.Addresses, func(a hostnet.Address) bool {
		return a.Prefix.Addr().IsPrivate() && !a.Prefix.IsSingleIP() && cidr.CoveredBy(a.Prefix.Masked(), granted)
	})
}

// innerLinks returns fw.Egress.Inner, the interfaces through which packets of the mesh may leave, and fw.Egress.Bridges.
// The rules treat every other interface, except a tunnel, as an uplink.
//
// An interface is inner if it has a route for a prefix of the mesh, or if its packets do not follow the host's routes, as in
// a VRF. The interfaces of containers come and go, so one pattern stands for all interfaces
// with similar names.
func innerLinks(facts hostnet.Facts, e fw.Egress) (inner, bridges []string) {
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
		case i.Bridge && !routed[i.Name]:
			bridges = append(bridges, i.Name)
		case routed[i.Name], i.Reach == hostnet.ReachInside:
			names = append(names, i.Name)
		}
	}
	slices.Sort(patterns)
	return slices.Concat(names, slices.Compact(patterns), loopback), bridges
}

// patternLength is how many characters of an interface's name a pattern keeps. It fits the shortest prefix that the
// interfaces of containers have in common, which is Cilium's "lxc".
const patternLength = 3

// permittedOnUplinks returns fw.Egress.OnUplink: the parts of the mesh's prefixes that may leave through an uplink, because they are
// connected there, or belong to this site and are behind its router. attached are the parts of e.Mesh in this site.
// The connected networks outside this site are the second result, fw.Egress.Shared. Only their routers are permitted, so that
// a grant of another site cannot cut the LAN off from its provider's router.
//
// A route for the prefix or for a part of it always counts. A route for a larger prefix (a summary) counts only for a prefix
// of this site, or if it is connected. Otherwise, the route into the overlay is more specific than the summary.
func permittedOnUplinks(facts hostnet.Facts, e fw.Egress, granted, attached []netip.Prefix) (permitted, shared []fw.Subnet) {
	add := func(r hostnet.HostRoute, p netip.Prefix) {
		s := fw.Subnet{Link: r.Interface, Prefix: p}
		routers := granted
		if !cidr.CoveredBy(p, slices.Concat(e.Own, attached)) { // the site's router would pass the packets on to its provider
			routers = nil
		}
		switch {
		case !staysInSite(facts, r, e.Uplinks, routers):
		case !facts.IsSubnet(r) || slices.Contains(facts.LAN, r) || cidr.CoveredBy(p, slices.Concat(e.Own, attached, granted)):
			permitted = append(permitted, s)
		default:
			shared = append(shared, s)
			for _, uplink := range facts.AllUplinks() {
				if uplink.Interface == r.Interface && p.Contains(uplink.NextHop) {
					permitted = append(permitted, fw.Subnet{Link: r.Interface, Prefix: cidr.Host(uplink.NextHop)})
				}
			}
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
	for _, p := range e.Mesh {
		for r := range facts.Routes.Covering(p) {
			if facts.IsSubnet(r) {
				add(r, p)
			}
		}
	}
	return sortedSubnets(permitted), sortedSubnets(shared)
}

// sortedSubnets sorts the subnets in place, and removes duplicates.
func sortedSubnets(subnets []fw.Subnet) []fw.Subnet {
	slices.SortFunc(subnets, func(a, b fw.Subnet) int { return cmp.Or(a.Prefix.Compare(b.Prefix), cmp.Compare(a.Link, b.Link)) })
	return slices.Compact(subnets)
}

// routedPrivate returns fw.Egress.Routed: the private networks that are connected to an uplink, or behind a router of
// the site there. DNAT may send decrypted packets there. The uplinks that lead into the site need no entry, because DNAT
// may use them for any private address.
func routedPrivate(facts hostnet.Facts, e fw.Egress, granted []netip.Prefix) (routed []fw.Subnet) {
	byLink := make(map[string][]netip.Prefix)
	for _, p := range site.Private {
		for _, r := range slices.Concat(facts.SpecificRoutes(p), facts.SummaryRoutes(p)) {
			if staysInSite(facts, r, e.Uplinks, granted) && !slices.Contains(e.IntoSite, r.Interface) {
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

// staysInSite reports whether a route on an uplink leads to a connected network or to a router with a granted address, or is
// one of this gateway's routes through the hosts of its LANs. A route through another VPN counts too, as it does
// while that VPN has no default route.
func staysInSite(facts hostnet.Facts, r hostnet.HostRoute, uplinks []string, granted []netip.Prefix) bool {
	if !slices.Contains(uplinks, r.Interface) {
		return false
	}
	link, _ := facts.Interface(r.Interface)
	return link.VPN || facts.IsConnected(r) || hasSiteRouter(facts, r, granted) || slices.Contains(facts.LAN, r)
}

// strandedNetworks returns the announced networks if the egress rules drop the decrypted packets for all of them, and otherwise nil.
// Single addresses do not count. The prefixes have the addresses on the host.
func strandedNetworks(facts hostnet.Facts, announced, granted []netip.Prefix) []netip.Prefix {
	uplinks := hostnet.Links(facts.AllUplinks())
	leadsIntoSite := func(r hostnet.HostRoute) bool {
		isInner := r.Interface != "" && !slices.Contains(uplinks, r.Interface)
		return isInner || staysInSite(facts, r, uplinks, granted)
	}
	// The overlay interface has the source address that meshd has chosen, which says nothing about the network.
	addresses := slices.DeleteFunc(hostAddresses(facts), func(a fw.Subnet) bool {
		link, _ := facts.Interface(a.Link)
		return link.Ours
	})
	isReached := func(p netip.Prefix) bool {
		hasAddress := slices.ContainsFunc(addresses, func(a fw.Subnet) bool { return p.Overlaps(a.Prefix) })
		isListed := slices.ContainsFunc(facts.Unencrypted, p.Overlaps)
		return hasAddress || isListed || slices.ContainsFunc(slices.Concat(facts.SpecificRoutes(p), facts.SummaryRoutes(p)), leadsIntoSite)
	}
	networks := slices.DeleteFunc(slices.Clone(announced), netip.Prefix.IsSingleIP)
	if len(uplinksIntoSite(facts, granted)) > 0 || slices.ContainsFunc(networks, isReached) {
		return nil
	}
	return networks
}
