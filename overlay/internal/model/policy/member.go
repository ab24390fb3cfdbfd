package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// Member is a gateway, laptop or program, as the rules see it.
type Member struct {
	Organisation, Site string
	Prefixes           []netip.Prefix // the source addresses that its packets may have, including its overlay address
	Overlay            netip.Addr
	Granted            []netip.Prefix
	Attached           []netip.Prefix  // the prefixes of its OpenVPN routers and WireGuard peers
	Clients            []record.Client // the clients of the OpenVPN servers at its site
	OwnClients         []record.Client // the part of Clients that its own servers have
	Standalone         bool            // the member is not connected to the networks of its site; see site.Placement
	NotInternet        []netip.Prefix  // only for an exit: the destinations that may be at its site; see isExit
	Internet           []netip.Prefix  // only for a peer: the destinations for which that peer is the exit
	Key                string          // tells a member of an address pool from later owners of its address; site.Member.PoolKey
	HostTunnels        HostTunnels     // only for the gateway that applies a filter, because records do not show host tunnels
	FarEnds            []netip.Prefix  // only in HostTunnels, for another organisation: the tunnel addresses that may be at its site
	Closed             ClosedAtExit    // counts only if the member is an exit

	// The following fields are for Check and Diff.

	Gateway       string // the name of the member; empty for a pool without members
	HasHostTunnel bool   // its record says that it has a host tunnel; see linter.mayBeBehindTunnel
	Announced     []netip.Prefix
	Domains       []string
	Default       []Rule // the rules that the member applies after those of the file
}

// isExit reports whether the member forwards the traffic of other sites to the internet.
func (m Member) isExit() bool { return m.NotInternet != nil }

// is reports whether the member has the organisation and the site that w names. It is true if w names neither.
func (m Member) is(w Who) bool {
	return (w.Organisation == "" || w.Organisation == m.Organisation) && (w.Site == "" || w.Site == m.Site)
}

// names returns all names that stand for the member.
func (m Member) names() [3]Who {
	return [...]Who{{Organisation: m.Organisation}, {Site: m.Site}, {Organisation: m.Organisation, Site: m.Site}}
}

// hasOnlyAddresses reports whether the member is granted single addresses only; see impliesOverlay.
func (m Member) hasOnlyAddresses() bool {
	return m.Overlay.IsValid() && !slices.ContainsFunc(m.Granted, func(p netip.Prefix) bool { return !p.IsSingleIP() })
}

// impliesOverlay reports whether the member is granted single addresses only, and p contains one of them. A rule for
// such an address also covers the member's overlay address, because connections by name use the overlay address.
func (m Member) impliesOverlay(p netip.Prefix) bool {
	return m.hasOnlyAddresses() && slices.ContainsFunc(m.Granted, p.Overlaps)
}

func (m Member) overlayPrefix() netip.Prefix { return netip.PrefixFrom(m.Overlay, m.Overlay.BitLen()) }
