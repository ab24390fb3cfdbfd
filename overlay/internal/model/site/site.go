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
	"github.com/planetmesh/planetmesh/overlay/internal/model/netmap"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// Model is the site of this gateway. It is immutable. Its addresses are those of the mesh unless a field says otherwise.
type Model struct {
	Self   Member   // this gateway; may be newer than its published record
	Others []Member // the other members of the site, with valid records, whether they answer or not
	// Attachments are the interfaces of this gateway that lead to attached peers.
	Attachments []Attachment
	// Map is the 1:1 NAT between the addresses in the LANs of this gateway and their addresses in the mesh.
	Map netmap.Table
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

// Attachment is overlay.Attachment, which documents the fields: the interface of a tunnel to attached peers.
type Attachment struct {
	Interface    string
	MTU          int
	ClampMTU     int
	Local, Peers []netip.Addr
	Prefixes     []netip.Prefix
	PeerSources  map[netip.Addr]netip.Addr
	Certificates map[string][]netip.Prefix
	HostTunnel   *HostTunnel
}

// HostTunnel is overlay.HostTunnel. It has the addresses and routes of a tunnel interface whose packets are left to
// the routes, the firewall and the NAT of the host.
type HostTunnel struct {
	Addresses   []netip.Prefix
	Peer        netip.Addr
	Routes      []TunnelRoute
	QueueLength int
}

// TunnelRoute is overlay.TunnelRoute.
type TunnelRoute struct {
	Prefix netip.Prefix
	Via    netip.Addr
	Metric int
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
