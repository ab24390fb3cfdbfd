// Package site is the model of a site: its members, their networks and their attached peers, each with all its
// addresses and its owner. Routes, packet filters, DNS answers, redistribution and failover are derived from the model.
//
// It is pure. Package reconcile builds the model in each pass.
package site

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Model is the site of this gateway. It is immutable. Its addresses are those of the mesh unless a field says otherwise.
type Model struct {
	Self   Member   // this gateway; may be newer than its published record
	Others []Member // the other members of the site, with valid records, whether they answer or not
	// Attachments are the interfaces of this gateway that lead to attached peers.
	Attachments []Attachment
	// Map is the 1:1 NAT between the addresses in the LANs of this gateway and their addresses in the mesh.
	Map meshtypes.PrefixMap
	// SNAT is overlay.Config.SNAT: the prefixes whose hosts see this gateway as the source of connections from the mesh.
	SNAT []netip.Prefix
	// ExitNodes are the sites through which this gateway sends to the internet, the preferred site first.
	ExitNodes []ID
	// ExitNetworks limits ExitNodes to some sources, by their addresses in the LAN. Empty means all sources.
	ExitNetworks []netip.Prefix
	// HostRouted are the parts of the internet for which a route of the host wins over ExitNodes.
	HostRouted []netip.Prefix
	// HostNetworks are the networks that the host reaches without the mesh and without a default route.
	// They are set only on an exit, and on a gateway with ExitNodes.
	HostNetworks []netip.Prefix
}

// Masqueraded returns the announced prefixes whose hosts see this gateway as the source of connections from the mesh.
func (m *Model) Masqueraded() []netip.Prefix { return cidr.Intersect(m.SNAT, m.Self.Announced) }

// Attachment is the interface of a tunnel from this host to attached peers, such as the TUN interface of an OpenVPN
// server. The caller runs the tunnel. The gateway treats the networks behind the tunnel as a part of its site, and
// forwards between these networks, its LANs and the mesh.
type Attachment struct {
	// Interface is the name of the interface. The caller owns the interface: the caller creates it before passing it to
	// SetAttachments, and deletes it afterwards.
	Interface string

	// MTU of the interface in bytes, 576 to 65455. With IPv6 at least 1280.
	MTU int

	// ClampMTU is the size of the largest packet, in bytes, that TCP
	// connections through the interface are told to send; zero means MTU.
	// Smaller than MTU, it leaves space for what the tunnel adds.
	ClampMTU int

	// Local are the addresses of this host on the interface, Peers those at
	// the other end.
	Local, Peers []netip.Addr

	// Prefixes are routed to the interface. Announcing them is up to
	// SetRoutes: listing a prefix here does not announce it. For a single
	// address within a LAN, the gateway answers ARP and NDP on that LAN.
	Prefixes []netip.Prefix

	// PeerSources maps addresses of Peers to addresses behind those peers.
	// Unless this gateway announces the address of a peer, the connections
	// from that address to other sites get the mapped source (SNAT). It may be nil.
	PeerSources map[netip.Addr]netip.Addr

	// Certificates has the addresses and prefixes of authenticated peers by
	// common name, for cert:SITE/NAME in the ACL. It may be nil.
	Certificates map[string][]netip.Prefix

	// HostTunnel, if not nil, leaves the packets of the interface to the routes, the firewall and the NAT of the host.
	// The mesh then filters only the packets that enter or leave the overlay, and applies the deny rules of the ACL.
	// Prefixes are not routed in this mode. They say which addresses behind the interface belong to the mesh, and without
	// them no packet passes between the interface and the overlay.
	// ClampMTU, Peers and PeerSources must be zero.
	HostTunnel *HostTunnel
}

// HostTunnel has the addresses and routes of an interface, as ip(8) would set them. They disappear with the interface.
// A route that is no longer listed stays until the interface goes down, or until Revision changes.
type HostTunnel struct {
	// Addresses are the addresses of the interface, each with the prefix length of its subnet.
	Addresses []netip.Prefix
	// Peer is the other end of a point-to-point IPv4 address, or zero.
	Peer netip.Addr
	// Routes never replace a route of the host.
	Routes []TunnelRoute
	// Defaults are the routes that stand for a default route. Unlike Routes, they do not say what is behind the tunnel.
	Defaults []TunnelRoute
	// BlockLocal, unless zero, is the next hop in the tunnel for the IPv4 subnets of the uplink.
	BlockLocal netip.Addr
	// Remote is the outer address of the peer, or zero. It keeps the host's route if a route through the tunnel contains it.
	Remote netip.Addr
	// PointToPoint says that another router is at the far end, and not the clients of a server. That router is not part of this site.
	PointToPoint bool
	// Outer is the last known outer address of that router, or zero. The ACL recognises a router of another organisation by it.
	Outer netip.Addr
	// Routers are the clients of a server that have networks behind them. The ACL treats each like the router of PointToPoint.
	Routers []TunnelRouter
	// Down keeps the interface down, so that neither the kernel nor a routing daemon has a route through it.
	Down bool
	// Revision changes when the tunnel gets a new configuration on the same interface.
	Revision uint64
	// QueueLength is the length of the transmit queue in packets; 0 means the kernel's default.
	QueueLength int
}

// TunnelRouter is a router behind a HostTunnel. It may forward the packets of any site, and translate their source.
type TunnelRouter struct {
	Addresses []netip.Prefix // its addresses in the tunnel
	Networks  []netip.Prefix // the networks that are known to be behind it
	Outer     netip.Addr     // its outer address, or zero
}

// TunnelRoute is a route through a HostTunnel.
type TunnelRoute struct {
	Prefix netip.Prefix
	Via    netip.Addr // zero means no next hop
	Metric int        // 0 means the kernel's default
}

// Sources returns all addresses behind the interface: the prefixes and the tunnel addresses of its peers.
func (a Attachment) Sources() []netip.Prefix {
	out := slices.Clone(a.Prefixes)
	for _, addr := range a.Peers {
		out = append(out, cidr.Host(addr))
	}
	if t := a.HostTunnel; t != nil {
		for _, p := range t.Addresses {
			out = append(out, p.Masked())
		}
		for _, r := range t.Routes {
			out = append(out, r.Prefix)
		}
	}
	return cidr.Sorted(out)
}

// FarEnd returns the tunnel addresses that the router at the far end of a point-to-point HostTunnel may have.
// It returns none for any other attachment.
func (a Attachment) FarEnd() []netip.Prefix {
	t := a.HostTunnel
	if t == nil || !t.PointToPoint {
		return nil
	}
	var far, near []netip.Prefix
	if t.Peer.IsValid() {
		far = append(far, cidr.Host(t.Peer))
	}
	for _, p := range t.Addresses {
		far = append(far, p.Masked())
		near = append(near, cidr.Host(p.Addr()))
	}
	return cidr.Difference(cidr.Normalize(far), near)
}

// AttachedSources returns the Sources of all attachments. ofHost has those of the attachments with a HostTunnel, whose
// packets are left to the host's routes and firewall. ofMesh has those of the other attachments.
func (m *Model) AttachedSources() (ofMesh, ofHost []netip.Prefix) {
	for _, a := range m.Attachments {
		if a.HostTunnel == nil {
			ofMesh = append(ofMesh, a.Sources()...)
		} else {
			ofHost = append(ofHost, a.Sources()...)
		}
	}
	return ofMesh, ofHost
}

// IsHostTunnel reports whether link is the interface of an attachment with a HostTunnel.
func (m *Model) IsHostTunnel(link string) bool {
	return slices.ContainsFunc(m.Attachments, func(a Attachment) bool { return a.Interface == link && a.HostTunnel != nil })
}

// IsTunnelRoute reports whether the host's route to p over link belongs to a HostTunnel. If such a route is deleted,
// the gateway adds the route again.
func (m *Model) IsTunnelRoute(link string, p netip.Prefix) bool {
	return slices.ContainsFunc(m.Attachments, func(a Attachment) bool {
		if a.Interface != link || a.HostTunnel == nil {
			return false
		}
		return slices.ContainsFunc(a.HostTunnel.Routes, func(r TunnelRoute) bool { return r.Prefix == p })
	})
}

// AttachedOf returns Member.Attached of a gateway, ascending. configured has the prefixes of all its attached peers.
// A prefix counts as connected if an attachment in list has the prefix.
func AttachedOf(list []Attachment, configured []netip.Prefix) (out []record.Attached) {
	var connected []netip.Prefix
	for _, a := range list {
		connected = append(connected, a.Prefixes...)
	}
	connected = cidr.Sorted(connected)
	for _, p := range cidr.Sorted(slices.Concat(connected, configured)) {
		_, found := slices.BinarySearchFunc(connected, p, netip.Prefix.Compare)
		out = append(out, record.Attached{Prefix: p, Connected: found})
	}
	return out
}

// ClientsOf returns Member.Clients of a gateway, in a stable order: the addresses of each OpenVPN client, under the hash
// of its common name. It omits addresses outside the grants, except for the clients behind a HostTunnel, which need no grant.
func ClientsOf(list []Attachment, granted []netip.Prefix) (out []record.Client) {
	for _, a := range list {
		for _, name := range slices.Sorted(maps.Keys(a.Certificates)) {
			for _, p := range a.Certificates[name] {
				if a.HostTunnel != nil || cidr.CoveredBy(p, granted) {
					out = append(out, record.Client{Name: record.HashName(name), Prefix: p.Masked()})
				}
			}
		}
	}
	return out
}

// Kind says what kind of host has an address.
type Kind uint8

// The kinds of addresses.
const (
	Elsewhere    Kind = iota // not at this site
	Network                  // a host of a LAN, or an address of a standalone member
	AttachedPeer             // an OpenVPN router or a WireGuard peer, or a host behind it
	Gateway                  // the overlay address or a tunnel address of a member
)

// Location is the place of an address at the site.
type Location struct {
	Kind   Kind
	Member *Member // the owner; nil with Elsewhere
	// Interface leads to the address, if it belongs to a connected peer that is attached to this gateway.
	Interface string
	// Prefix is the prefix that the address has matched. It is zero with Elsewhere and Gateway.
	Prefix netip.Prefix
}

// Locate returns the place of an address. The overlay address of a member and a local address of an attachment are of
// kind Gateway. For other addresses, the longest prefix wins. Among equal prefixes, the order is: a connected attached
// peer, a disconnected attached peer, an announced prefix, a grant. In a remaining tie, this gateway wins.
func (m *Model) Locate(addr netip.Addr) (at Location) {
	const granted, announced, disconnected, connected = 0, 1, 2, 3 // the ranks of equal prefixes; the highest wins
	bestBits, bestRank := -1, 0
	// offer makes l the result if p contains addr, and is a better match than all earlier offers.
	offer := func(p netip.Prefix, rank int, l Location) {
		if !p.Contains(addr) {
			return
		}
		winsTie := p.Bits() == bestBits && rank > bestRank
		if p.Bits() > bestBits || winsTie {
			bestBits, bestRank = p.Bits(), rank
			at = l
			at.Prefix = p
		}
	}
	for _, a := range m.Attachments {
		if slices.Contains(a.Local, addr) {
			return Location{Kind: Gateway, Member: &m.Self}
		}
		behind := a.Prefixes
		if a.HostTunnel != nil {
			behind = a.Sources()
		}
		for _, p := range behind {
			offer(p, connected, Location{Kind: AttachedPeer, Member: &m.Self, Interface: a.Interface})
		}
		for _, peer := range a.Peers {
			offer(cidr.Host(peer), connected, Location{Kind: AttachedPeer, Member: &m.Self, Interface: a.Interface})
		}
	}
	for member := range m.Members {
		if addr == member.Overlay && addr.IsValid() {
			return Location{Kind: Gateway, Member: member}
		}
		for _, a := range member.Attached {
			rank := disconnected
			if a.Connected {
				rank = connected
			}
			offer(a.Prefix, rank, Location{Kind: AttachedPeer, Member: member})
		}
		for _, p := range member.Announced {
			offer(p, announced, Location{Kind: Network, Member: member})
		}
		for _, p := range member.Granted {
			offer(p, granted, Location{Kind: Network, Member: member})
		}
	}
	return at
}

// IsLocal reports whether packets from an address reach this gateway without passing through the mesh.
func (m *Model) IsLocal(addr netip.Addr) bool {
	owner := m.Locate(addr).Member
	if owner == nil {
		return false
	}
	return owner == &m.Self || m.Self.SharesLAN(owner.Placement)
}

// Members yields this gateway and then the others.
func (m *Model) Members(yield func(*Member) bool) {
	more := yield(&m.Self)
	for i := 0; more && i < len(m.Others); i++ {
		more = yield(&m.Others[i])
	}
}

// Redundant returns the other gateways that are granted a network of this gateway.
func (m *Model) Redundant() []Member {
	return slices.DeleteFunc(slices.Clone(m.Others), func(o Member) bool { return !m.Self.IsRedundantWith(o) })
}
