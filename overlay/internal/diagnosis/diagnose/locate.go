package diagnose

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// The checks must know where an address is: at which gateway, and behind which interface of this host. The answers come
// from the records of the members, from the routes that the mesh has chosen, and from the interfaces and routes of this
// host. These sources can disagree, and a trace reports such a disagreement as a fault.

// isGranted reports whether a gateway may send from an address.
func isGranted(r *record.Record, addr netip.Addr) bool {
	return addr == r.Overlay || slices.ContainsFunc(r.Chain.Certificate.Prefixes(), func(p netip.Prefix) bool { return p.Contains(addr) })
}

// ownRecord returns a record of this gateway that has only the fields which isGranted reads.
func (s *Service) ownRecord() *record.Record {
	return &record.Record{Chain: s.cfg.Self.Chain(), Overlay: s.cfg.Self.Overlay}
}

// announcedPrefix returns the longest prefix that a gateway announces for an address, or the zero value. The gateway's
// overlay address counts as a host route.
func announcedPrefix(r *record.Record, addr netip.Addr) (longest netip.Prefix) {
	if addr == r.Overlay {
		return netip.PrefixFrom(addr, addr.BitLen())
	}
	for _, route := range r.Routes {
		if route.Prefix.Contains(addr) && route.Prefix.Bits() > longest.Bits() {
			longest = route.Prefix
		}
	}
	return longest
}

// announcer returns the member that announces the longest prefix for an address, or nil. This gateway wins a tie.
func (s *Service) announcer(addr netip.Addr) (best *record.Record) {
	bits := -1 // the length of the zero Prefix
	for _, r := range s.cfg.Registry.Members() {
		p := announcedPrefix(r, addr)
		winsTie := p.IsValid() && p.Bits() == bits && r.ID == s.cfg.Self.ID
		if p.Bits() > bits || winsTie {
			best, bits = r, p.Bits()
		}
	}
	return best
}

// peerFor returns the peer to which an address is routed, which may be the exit node. It reports false if there is none.
// The default route to an exit node does not apply to this site's networks.
func (s *Service) peerFor(addr netip.Addr) (trust.GatewayID, bool) {
	id, routed := s.cfg.Reconciler.PeerFor(addr)
	exit := s.cfg.Reconciler.Desired().Exit
	if !routed && cidr.CoveredBy(cidr.Host(addr), exit.Prefixes) && s.cfg.Reconciler.Site().UsesExit(addr) {
		id, routed = exit.Peer, true
	}
	r, known := s.cfg.Registry.Get(id)
	// The peer announces only a default route for the address (0 bits), or no prefix at all (-1 bits).
	byDefaultRoute := routed && known && announcedPrefix(r, addr).Bits() <= 0
	if byDefaultRoute && s.inLAN(s.cfg.Map.ToLAN(addr)) {
		return trust.GatewayID{}, false
	}
	return id, routed
}

// lans returns the networks that this gateway announces, without single addresses and default routes.
func (s *Service) lans() (all []netip.Prefix) {
	if own, ok := s.cfg.Registry.Get(s.cfg.Self.ID); ok {
		for _, r := range own.Routes {
			all = append(all, r.Prefix)
		}
	}
	return slices.DeleteFunc(all, func(p netip.Prefix) bool { return p.IsSingleIP() || p.Bits() == 0 })
}

// hostOf returns an address in p that a host may have. It prefers the second host address, because the first usually
// belongs to the router.
func hostOf(p netip.Prefix) netip.Addr {
	if second := p.Addr().Next().Next(); p.Contains(second) {
		return second
	}
	return p.Addr()
}

// remoteHost returns an address at another site that is routed through the mesh and has the same family as like. It
// returns the zero value if no peer in up announces such an address.
func (s *Service) remoteHost(up []*record.Record, like netip.Addr) netip.Addr {
	for _, r := range up {
		for _, route := range r.Routes {
			host := hostOf(route.Prefix)
			_, routed := s.cfg.Reconciler.PeerFor(host)
			isDefaultRoute := route.Prefix.Bits() <= 0
			if routed && host.Is4() == like.Is4() && !isDefaultRoute && !peers.SameSite(r.Chain, s.cfg.Self.Chain()) {
				return host
			}
		}
	}
	return netip.Addr{}
}

// inLAN reports whether an address is in a network that this gateway announces. For a mapped LAN, addr is the address in
// the LAN, not the address in the mesh.
func (s *Service) inLAN(addr netip.Addr) bool {
	return slices.ContainsFunc(s.lans(), func(p netip.Prefix) bool { return p.Contains(s.cfg.Map.ToMesh(addr)) })
}

// unrouted reports whether a host of this site is in no connected subnet, and has either no route or only a default route
// that leads out of the site.
func (s *Service) unrouted(host netip.Addr) bool {
	if !s.inLAN(host) || s.subnetOf(host).IsValid() || s.interfaceWith(host) != "" {
		return false
	}
	r, err := s.cfg.Network.Route(host)
	// Only the first covering route counts, because it has the longest prefix.
	for covering := range s.cfg.Host.Facts().Routes.Covering(cidr.Host(host)) {
		isDefault := covering.Prefix.Bits() == 0
		return isDefault && r.NextHop.IsGlobalUnicast() && !s.inLAN(r.NextHop)
	}
	return err != nil
}

// interfaceWith returns the interface of this host that has an address, or "".
func (s *Service) interfaceWith(addr netip.Addr) string {
	for _, i := range s.cfg.Host.Facts().Interfaces {
		if slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr() == s.cfg.Map.ToLAN(addr) }) {
			return i.Name
		}
	}
	return ""
}

// subnetOf returns the directly connected subnet that contains a LAN address, or the zero value.
func (s *Service) subnetOf(addr netip.Addr) netip.Prefix {
	link, _ := s.cfg.Host.Facts().OnLink(addr) // after an error, link has no addresses
	for _, a := range link.Addresses {
		if a.Prefix.Masked().Contains(addr) {
			return a.Prefix.Masked()
		}
	}
	return netip.Prefix{}
}

// linkTo returns the interface behind which an address should be, whatever the routes of other programs say. It returns ""
// for an address of this host, and noInterface if there is no route.
//
// linkTo tries, in order: an attached peer, an address of this host, a connected subnet, a peer's route, and only then the
// routing table. The prefix of an attached peer can summarise this host's LANs, so within that prefix a longer route of
// the host wins.
func (s *Service) linkTo(addr netip.Addr) string {
	model := s.cfg.Reconciler.Site()
	switch at := model.Locate(addr); {
	case at.Kind == site.Gateway && at.Member.ID == s.cfg.Self.ID:
		return ""
	case at.Interface != "" && !s.cfg.Host.Facts().HasLongerRoute(addr, at.Prefix):
		return at.Interface
	}
	_, routed := s.peerFor(addr)
	link, onLinkErr := s.cfg.Host.Facts().OnLink(s.cfg.Map.ToLAN(addr))
	r, routeErr := s.cfg.Network.Route(addr)
	own, _ := s.cfg.Registry.Get(s.cfg.Self.ID) // nil until this gateway has published its record
	entersTunnel := routed && r.Interface == s.cfg.Interface
	announcedHere := own != nil && announcedPrefix(own, addr).IsValid()
	switch {
	case addr == s.cfg.Self.Overlay || s.interfaceWith(addr) != "":
		return ""
	case onLinkErr == nil && !entersTunnel:
		return link.Name
	case routed:
		return s.cfg.Interface
	case !announcedHere && s.announcer(addr) != nil: // a peer announces the address, although it is not routed here
		return s.cfg.Interface
	case routeErr != nil:
		// The lookup has no source address, so it misses the source-specific route of an exit's uplink.
		for _, uplink := range s.cfg.Host.Facts().Uplinks() {
			if uplink.SourceSpecific && uplink.Prefix.Contains(addr) && s.exitsTo(addr) {
				return uplink.Interface
			}
		}
		return noInterface
	}
	return r.Interface
}

// noInterface stands for the interface of a LAN to which this host has no route.
const noInterface = "the LAN's interface"

// isLANLink reports whether a result of linkTo is an interface of this host other than the overlay interface.
func (s *Service) isLANLink(link string) bool {
	return link != "" && link != noInterface && link != s.cfg.Interface
}
