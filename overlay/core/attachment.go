package core

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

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
	return m.reconciler.SetAttachments(list)
}

// Unfiltered reports whether the ACL allows every connection between two attached peers, in both directions. The kernel
// enforces the ACL, so only in that case may the program forward packets from one peer to the other past the kernel.
func (m *Mesh) Unfiltered(a, b netip.Addr) bool { return m.reconciler.Unfiltered(a, b) }

// AwaitCertificates reports whether the ACL has a rule for the certificate of an attached peer of this site (cert:SITE/NAME).
// Such a rule matches the addresses in Attachment.Certificates. If there is such a rule, AwaitCertificates first waits
// until the firewall has the addresses of the last SetAttachments. The caller must pass no packet of a peer with a new
// address before that. Any deny rule counts as such a rule while a server has HostTunnel.Routers. The only error is that of ctx.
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
