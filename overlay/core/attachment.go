package core

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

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
	// The mesh then filters only the packets that enter or leave the overlay, and applies the deny rules that name an
	// address or a certificate behind the interface.
	// Prefixes are not routed in this mode. They say which addresses behind the interface belong to the mesh, and without
	// them no packet passes between the interface and the overlay.
	// ClampMTU, Peers and PeerSources must be zero.
	HostTunnel *HostTunnel
}

// HostTunnel has the addresses and routes of an interface, as ip(8) would set them. They disappear with the interface,
// and must not change while the interface exists.
type HostTunnel struct {
	// Addresses are the addresses of the interface, each with the prefix length of its subnet.
	Addresses []netip.Prefix
	// Peer is the other end of a point-to-point IPv4 address, or zero.
	Peer netip.Addr
	// Routes never replace a route of the host.
	Routes []TunnelRoute
	// QueueLength is the length of the transmit queue in packets; 0 means the kernel's default.
	QueueLength int
}

// TunnelRoute is a route through a HostTunnel.
type TunnelRoute struct {
	Prefix netip.Prefix
	Via    netip.Addr // zero means no next hop
	Metric int        // 0 means the kernel's default
}

// model converts a to its form in the site model.
func (a Attachment) model() site.Attachment {
	m := site.Attachment{
		Interface: a.Interface, MTU: a.MTU, ClampMTU: a.ClampMTU, Local: a.Local, Peers: a.Peers, Prefixes: a.Prefixes,
		PeerSources: a.PeerSources, Certificates: a.Certificates,
	}
	if t := a.HostTunnel; t != nil {
		routes := convert(t.Routes, func(r TunnelRoute) site.TunnelRoute { return site.TunnelRoute(r) })
		m.HostTunnel = &site.HostTunnel{Addresses: t.Addresses, Peer: t.Peer, Routes: routes, QueueLength: t.QueueLength}
	}
	return m
}

// SetAttachments replaces the attached interfaces. If one of them is invalid, nothing changes.
//
// Within a second, the gateway configures the host: addresses, routes, and forwarding between each interface, the overlay
// and the LANs. Rules let an attached router send only into the overlay, to other attachments and to the prefixes that
// this gateway announces. A setting that the host refuses shows as a warning in Status. Close removes this configuration,
// but not the interfaces themselves.
//
// SetAttachments returns ErrUnsupported without DeviceTUN, and ErrClosed.
func (m *Mesh) SetAttachments(list []Attachment) error {
	if err := loop.Closed(m.stopped); err != nil {
		return err
	}
	return m.reconciler.SetAttachments(convert(list, Attachment.model))
}

// Unfiltered reports whether the ACL allows every connection between two attached peers, in both directions. The kernel
// enforces the ACL, so only in that case may the program forward packets from one peer to the other past the kernel.
func (m *Mesh) Unfiltered(a, b netip.Addr) bool { return m.reconciler.Unfiltered(a, b) }

// AwaitCertificates reports whether the ACL has a rule for the certificate of an attached peer of this site (cert:SITE/NAME).
// Such a rule matches the addresses in Attachment.Certificates. If there is such a rule, AwaitCertificates first waits
// until the firewall has the addresses of the last SetAttachments. The caller must pass no packet of a peer with a new
// address before that. The only error is that of ctx.
func (m *Mesh) AwaitCertificates(ctx context.Context) (named bool, _ error) {
	return m.reconciler.AwaitCertificates(ctx)
}

// TakesFrom reports whether a part of a network lies behind the attached prefix p. Such a network is not announced by
// default. A single address within a larger network does not count, because the rest of the network stays where it is.
func TakesFrom(p, network netip.Prefix) bool {
	return p.Overlaps(network) && (!p.IsSingleIP() || p == network)
}

// behindAttachment reports whether a part of a network lies behind one of Config.AttachedPrefixes; see TakesFrom.
func (c Config) behindAttachment(network netip.Prefix) bool {
	return slices.ContainsFunc(c.AttachedPrefixes, func(p netip.Prefix) bool { return TakesFrom(p, network) })
}

// SetAttachedPrefixes replaces Config.AttachedPrefixes. It returns an error for a prefix with host bits, and ErrClosed.
func (m *Mesh) SetAttachedPrefixes(prefixes []netip.Prefix) error {
	if err := cmp.Or(loop.Closed(m.stopped), validateAttachedPrefixes(prefixes)); err != nil {
		return err
	}
	m.reconciler.SetAttachedPrefixes(prefixes)
	return nil
}

// KnownPrefixes returns the prefixes that an attached peer must route to this gateway, ascending. These are the prefixes
// that any site announces, even while its gateways do not answer, and the prefixes of the attached peers of any site.
// The list omits the prefixes that this gateway refuses, and this gateway's own attached prefixes.
func (m *Mesh) KnownPrefixes() []netip.Prefix { return m.reconciler.Known() }

// AttachedElsewhere returns the prefixes of the peers that are attached to the other gateways of this site. The value is
// true if the peer is connected to a gateway that answers.
func (m *Mesh) AttachedElsewhere() map[netip.Prefix]bool {
	out := make(map[netip.Prefix]bool)
	for _, other := range m.reconciler.Site().Others {
		for _, a := range other.Attached {
			reachable := a.Connected && other.Alive
			out[a.Prefix] = out[a.Prefix] || reachable // several gateways may list the peer, and one connection is enough
		}
	}
	return out
}

func validateAttachedPrefixes(prefixes []netip.Prefix) error {
	for _, p := range prefixes {
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
			return fmt.Errorf("attached prefix %v: want a prefix without host bits", p)
		}
	}
	return nil
}

// The kinds of audit events about the clients of an OpenVPN server. They evict no other events from the audit log.
const (
	EventClient        EventKind = "client"         // a client has connected or disconnected
	EventClientRefused EventKind = "client-refused" // a handshake has failed, or a client was not admitted
)
