package discovery

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// rules decide which underlay addresses may be a peer's endpoint (docs/security.md). An endpoint is usable if
// it is plausible as the unicast address of a peer, and if packets to it would not be routed into the overlay.
type rules struct {
	overlay netip.Prefix // contains all overlay addresses
	site    string       // this gateway's site
	host    router.Host
	granted func(addr netip.Addr, yield func(site string) bool) // peers.Registry.Granted
}

func (s *Service) rules() rules {
	return rules{overlay: s.cfg.Self.Block, site: s.cfg.Self.Certificate().Site, host: s.cfg.Host, granted: s.cfg.Registry.Granted}
}

// InsideMesh reports whether addr lies in a granted prefix, other than a LAN that this gateway is connected to.
func (s *Service) InsideMesh(addr netip.Addr) bool { return s.rules().insideMesh(addr) }

// usable reports whether packets may be sent to e. trusted is for seeds and for validated endpoints.
func (r rules) usable(e netip.AddrPort, trusted bool) bool {
	// An endpoint inside a prefix of the mesh would be a routing loop, unless the endpoint has a bypass route.
	return r.plausible(e, trusted) && (r.host.Bypasses(e.Addr().Unmap()) || !r.insideMesh(e.Addr().Unmap()))
}

// plausible is the part of usable that does not depend on routes.
func (r rules) plausible(e netip.AddrPort, trusted bool) bool {
	addr := e.Addr().Unmap()
	switch {
	case e.Port() == 0, !addr.IsValid(), addr.IsUnspecified(), addr.IsMulticast():
		return false
	case addr == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return false
	case r.overlay.Contains(addr):
		return false
	case trusted:
		return true
	case addr.IsLoopback(): // only for gateways on one machine that has no other address
		return !slices.ContainsFunc(r.host.Candidates(), func(a netip.Addr) bool { return !a.IsLoopback() })
	case addr.IsLinkLocalUnicast(): // routers do not forward it
		return r.host.OnLink(addr)
	}
	// A private address may be the peer's, on a campus or in a peered cloud network, or an unrelated local host's.
	// Only the peer can answer the probe, and Service.admitted limits how many are probed.
	return true
}

// insideMesh reports whether addr lies in a granted prefix. The directly connected prefixes of this site are exempt,
// because the site's gateways may reach each other over the LAN that they share.
func (r rules) insideMesh(addr netip.Addr) bool {
	var inOwnSite, inOtherSite bool
	r.granted(addr, func(site string) bool {
		if site == r.site {
			inOwnSite = true
		} else {
			inOtherSite = true
		}
		return !inOtherSite // One grant of another site decides the result.
	})
	if inOtherSite {
		return true
	}
	return inOwnSite && !r.host.OnLink(addr)
}

// otherPrivate are the prefixes with local meaning that netip.Addr.IsPrivate omits: CGNAT (RFC 6598), and NAT64,
// which may translate to private IPv4 addresses (RFC 6052, RFC 8215).
var otherPrivate = [...]netip.Prefix{
	cgnat,
	netip.MustParsePrefix("64:ff9b::/96"),
	netip.MustParsePrefix("64:ff9b:1::/48"),
}

// AllPrivate reports whether there are endpoints, and none can be reached from the internet.
func AllPrivate(endpoints []netip.AddrPort) bool {
	return len(endpoints) > 0 && !slices.ContainsFunc(endpoints, func(e netip.AddrPort) bool { return !isPrivate(e.Addr()) })
}

// isPrivate reports whether an address means different hosts in different networks.
func isPrivate(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsPrivate() || a.IsLinkLocalUnicast() ||
		slices.ContainsFunc(otherPrivate[:], func(p netip.Prefix) bool { return p.Contains(a) })
}
