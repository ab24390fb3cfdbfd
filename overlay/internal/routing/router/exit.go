package router

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// A gateway can either use an exit node or be an exit.
//
// At a user, routing rules send the internet traffic of the LANs to a table of its own, whose routes lead into the overlay.
// While the exit node is down, that table has only unreachable routes, so the traffic never takes the local uplink.
// The programs of the host keep the local uplink.
//
// An exit forwards the packets from its tunnels to its uplinks, and masquerades them.

// exitRules returns what the nftables table needs for exits. client is set at a gateway that uses an exit node, and exit is
// set at a gateway that offers an exit. onHost are the facts without the mapping.
func (h *kernel) exitRules(want State, onHost hostnet.Facts, inSite siteRoutes) (exit fw.Exit, client fw.ExitClient) {
	client.Enabled = len(want.Site.ExitNodes) > 0
	usesOrOffersExit := client.Enabled || want.Site.Self.Exit != 0
	if !usesOrOffersExit {
		return exit, client
	}
	// enableForwarding changes nothing on the host. It only fills lans.Forward with the LAN interfaces.
	lans := hostnet.Desired{LAN: want.LAN}
	enableForwarding(&lans, onHost, h.mapped(want).Behind(want.Announced))
	if client.Enabled {
		routing := h.exitRouting(want, onHost)
		client.Senders = senderPrefixes(routing.Senders)
		client.Local = cidr.Normalize(slices.Concat(site.Private, routing.Except))
		client.Attached = inSite.unreachable
		isLAN := func(link string) bool { return slices.Contains(lans.Forward, link) }
		client.Uplinks = slices.DeleteFunc(hostnet.Links(onHost.Uplinks()), isLAN)
		return exit, client
	}
	granted := h.grantedOnHost(want)
	// Besides the default routes, an exit uses the host's routes to particular networks of the internet, such as a leased line.
	// It leaves out a route that stays within the host, or that leads to a granted prefix.
	public := slices.DeleteFunc(onHost.PublicRoutes(), func(r hostnet.HostRoute) bool {
		return !onHost.LeavesHost(r) || cidr.CoveredBy(r.Prefix, granted)
	})
	exit.Uplinks = hostnet.Links(slices.Concat(onHost.Uplinks(), public))
	for _, link := range exit.Uplinks {
		// An uplink that forwards only because of the exit admits only replies.
		// Both families are checked, because forwarding is enabled on all interfaces for the same families.
		for _, family := range everywhere {
			if !slices.Contains(lans.Forward, link) && !h.net.ForwardsForOthers(link, family) {
				exit.RepliesOnly = append(exit.RepliesOnly, fw.Subnet{Link: link, Prefix: family})
			}
		}
	}
	if len(exit.Uplinks) > 0 {
		exit.Internet = cidr.Difference(site.Internet, granted) // a granted public prefix is a LAN, and not the internet
	}
	return exit, client
}

// uplinksOf returns the default routes of one address family.
func uplinksOf(facts hostnet.Facts, family site.Exit) []hostnet.HostRoute {
	return slices.DeleteFunc(facts.Uplinks(), func(r hostnet.HostRoute) bool { return !family.Has(r.Prefix) })
}

// hostAddresses returns the global unicast addresses of this host as host prefixes, each with its interface.
func hostAddresses(facts hostnet.Facts) (all []fw.Subnet) {
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			if addr := a.Prefix.Addr(); addr.IsGlobalUnicast() {
				all = append(all, fw.Subnet{Link: i.Name, Prefix: cidr.Host(addr)})
			}
		}
	}
	return all
}

// senderPrefixes returns the source prefixes of the senders, without the senders that are selected by interface.
func senderPrefixes(senders []hostnet.Sender) (prefixes []netip.Prefix) {
	for _, s := range senders {
		if s.Link == "" {
			prefixes = append(prefixes, s.From)
		}
	}
	return prefixes
}

// grantedOnHost returns this gateway's grants, with each mapped prefix replaced by the prefix of its LAN.
func (h *kernel) grantedOnHost(want State) []netip.Prefix {
	granted := want.Site.Self.Granted
	return h.cfg.Map.Within(granted...).Behind(granted)
}

// enableExit adds to d the sysctls that the rules of exitRules need. families are those that the gateway offers as an exit,
// and ipv6 says that the host has IPv6.
func enableExit(d *hostnet.Desired, rules fw.Desired, families site.Exit, ipv6 bool) {
	d.ValidMark = rules.ExitClient.Uplinks
	if len(rules.Exit.Uplinks) > 0 {
		d.Forward = append(d.Forward, rules.Exit.Uplinks...)
		d.Forward4 = d.Forward4 || families.Has(everywhere[0])
		exitsIPv6 := families.Has(everywhere[1]) && ipv6
		d.Forward6 = d.Forward6 || exitsIPv6
	}
}

// exitRouting returns the policy routing that leads the internet traffic of the LANs to the exit node. For a gateway that is
// an exit itself, it returns the result of sourceSpecificRouting.
//
// The rules select the source prefixes of exitSources, even while these are not announced. A host of such a LAN often has
// IPv6 addresses that are not granted, or only addresses of the other family. Its packets must not take the uplink either.
// So further rules select them by their incoming interface, and the nftables chain "outbound" rejects them.
func (h *kernel) exitRouting(want State, onHost hostnet.Facts) (e hostnet.Exit) {
	if want.Site.Self.Exit != 0 {
		return h.sourceSpecificRouting(want, onHost)
	}
	if len(want.Site.ExitNodes) == 0 {
		return e
	}
	facts := withoutAttached(onHost, want.Site.Attachments)
	uplinks := hostnet.Links(facts.Uplinks())
	hasIPv4 := make(map[string]bool) // has a key for each LAN interface; true if one of its selected prefixes is IPv4
	for _, p := range exitSources(h.grantedOnHost(want), want.Site.ExitNetworks, facts) {
		e.Senders = append(e.Senders, hostnet.Sender{From: p})
		for _, i := range facts.InterfaceFor(p) {
			hasIPv4[i.Name] = hasIPv4[i.Name] || p.Addr().Is4()
		}
	}
	// local are the destinations that keep following the routes of the host.
	local := slices.Concat(site.Special, want.Site.HostRouted, h.mapped(want).Behind(want.Announced), want.attachedSources())
	for _, i := range facts.Interfaces {
		if ipv4ByPrefix, isLAN := hasIPv4[i.Name]; isLAN { // select all IPv6 of a LAN, and all IPv4 if no prefix selects it
			e.Senders = append(e.Senders, hostnet.Sender{From: everywhere[1], Link: i.Name})
			if !ipv4ByPrefix {
				e.Senders = append(e.Senders, hostnet.Sender{From: everywhere[0], Link: i.Name})
			}
		} else if slices.Contains(uplinks, i.Name) { // an uplink's subnet is not local: its DHCP server could name any subnet
			continue
		}
		for _, a := range i.Addresses {
			local = append(local, a.Prefix.Masked())
		}
	}
	// The prefixes of other sites keep following the main table. That is safe, because the main table has an unreachable route
	// behind the route into the overlay. A /0 gives no such protection, and a private prefix needs no exception.
	held := slices.DeleteFunc(want.heldByRoute(onHost), func(p netip.Prefix) bool { return p.Bits() == 0 || p.Addr().IsPrivate() })
	// The table of the exit node covers the global addresses, except the local and held prefixes among them. Each global
	// prefix is unreachable there, and gets a route into the overlay while the exit node serves that prefix.
	e.Unreachable = site.Global
	e.Except = cidr.Intersect(append(local, held...), site.Global)
	for _, p := range routable(onHost, slices.Clone(site.Global)) {
		if i := slices.IndexFunc(want.ViaExit, p.Overlaps); i >= 0 && !cidr.CoveredBy(p, e.Except) {
			e.Routes = append(e.Routes, hostnet.Route{Prefix: p, MTU: want.RouteMTU[want.ViaExit[i]]})
		}
	}
	return e
}

// exitSources returns the source prefixes whose internet traffic goes to the exit node. These are the granted prefixes,
// limited to networks (the setting exitNetworks) if that list is not empty. There are two additions:
//
//   - A network that is not granted stays in the result, so that its packets are rejected and do not take the uplink.
//   - The granted IPv6 subnets on the interface of a listed network are included, so that its hosts use the exit node for
//     both families.
func exitSources(granted, networks []netip.Prefix, facts hostnet.Facts) []netip.Prefix {
	if len(networks) == 0 {
		return cidr.Sorted(granted)
	}
	sources := cidr.Intersect(granted, networks)
	for _, p := range networks {
		if !slices.ContainsFunc(granted, p.Overlaps) {
			sources = append(sources, p)
		}
	}
	var lans hostnet.Desired
	enableForwarding(&lans, facts, sources)
	for _, link := range lans.Forward {
		i, _ := facts.Interface(link) // the name comes from the same facts
		for _, a := range i.Addresses {
			if a.Prefix.Addr().Is6() {
				sources = append(sources, cidr.Intersect(granted, []netip.Prefix{a.Prefix.Masked()})...)
			}
		}
	}
	return cidr.Normalize(sources)
}

// sourceSpecificRouting returns the policy routing of an exit. The kernel routes a packet before it masquerades the packet,
// so a source-specific default route does not match a packet from a tunnel. If a family has only such default routes, the
// packets from the tunnels get a copy of the first route.
func (h *kernel) sourceSpecificRouting(want State, onHost hostnet.Facts) (e hostnet.Exit) {
	for _, family := range site.Families {
		routes := uplinksOf(onHost, family)
		hasDefaultForAll := slices.ContainsFunc(routes, func(r hostnet.HostRoute) bool { return !r.SourceSpecific })
		if len(routes) > 0 && !hasDefaultForAll {
			e.Defaults = append(e.Defaults, routes[0])
		}
	}
	e.Tunnels = []string{h.cfg.Interface}
	for _, a := range want.Site.Attachments {
		if a.HostTunnel == nil {
			e.Tunnels = append(e.Tunnels, a.Interface)
		}
	}
	return e
}

func (h *kernel) ForwardsPort(flow policy.Flow) (bool, error) {
	return h.fw.table.ForwardsPort(flow)
}
