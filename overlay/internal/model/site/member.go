package site

import (
	"cmp"
	"encoding/hex"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// ID names a site. Comparable.
type ID struct {
	Organisation string // as in the intermediate CA certificate; empty for the organisation that created the mesh
	Name         string
}

// Of returns the site of a certificate.
func Of(c trust.Chain) ID { return ID{c.Delegation.Organisation, c.Certificate.Site} }

// Placement says where a member is. Comparable.
type Placement struct {
	Site ID
	// Standalone marks a member that is not connected to the networks of its site: its address is from a pool, or it is
	// a program with a userspace network stack.
	Standalone bool
}

// PlacementOf returns the placement that a record states.
func PlacementOf(r *record.Record) Placement {
	hasPoolAddress := r.Chain.Certificate.Address.IsValid()
	return Placement{Site: Of(r.Chain), Standalone: hasPoolAddress || r.Capabilities&record.Standalone != 0}
}

// SharesLAN reports whether packets between two members pass through the networks of their site. The packets between
// any other two members pass through the mesh.
func (p Placement) SharesLAN(other Placement) bool {
	return p.Site == other.Site && !p.Standalone && !other.Standalone
}

// Member is a gateway, laptop or program with a certificate, and all its addresses.
type Member struct {
	ID   trust.GatewayID
	Name string
	Placement
	Alive bool // the member answers probes; set only in a Model

	Overlay   netip.Addr
	Granted   []netip.Prefix
	Announced []netip.Prefix
	// Attached are the prefixes of its OpenVPN routers and WireGuard peers, without their tunnel addresses.
	Attached []record.Attached
	// Clients are the clients of its OpenVPN servers. Another gateway publishes only the clients that its ACL names.
	Clients []record.Client
	// NextHops are its addresses in its LANs, before any mapping. They are set if it has attached peers or is in SNAT mode.
	NextHops []netip.Addr
	// Exit has the address families that it currently forwards to the internet.
	Exit Exit
	// PoolKey is the result of PoolKeyOf.
	PoolKey string
}

// PoolKeyOf returns a value that tells a member of a pool from earlier and later members with the same name and address.
// The value is the first half of the identity key with which the member joined, in hex.
// It is "" for an ephemeral member, and for a member whose address is not from a pool.
func PoolKeyOf(c *trust.Certificate) string {
	if !c.Address.IsValid() || c.Ephemeral {
		return ""
	}
	key := cmp.Or(c.Origin, c.Identity) // Origin is the first key, and is set only after a key change
	return hex.EncodeToString(key[:len(key)/2])
}

// MemberOf returns the member that a verified record describes, at any site.
func MemberOf(r *record.Record) Member {
	m := Member{
		ID:        r.ID,
		Name:      r.Chain.Certificate.Gateway,
		Placement: PlacementOf(r),
		Overlay:   r.Overlay,
		Granted:   r.Chain.Certificate.Prefixes(),
		Attached:  r.Attached,
		Clients:   r.Clients,
		NextHops:  r.NextHops,
		Exit:      ExitOf(r),
		PoolKey:   PoolKeyOf(r.Chain.Certificate),
	}
	for _, route := range r.Routes {
		m.Announced = append(m.Announced, route.Prefix)
	}
	return m
}

// Connected returns the prefixes of the attached peers that are connected now.
func (m Member) Connected() (out []netip.Prefix) {
	for _, a := range m.Attached {
		if a.Connected {
			out = append(out, a.Prefix)
		}
	}
	return out
}

// IsRedundantWith reports whether two gateways share a LAN and have overlapping grants. Either gateway may then be the
// router of that network, even while it does not announce the network.
func (m Member) IsRedundantWith(other Member) bool {
	overlapsOther := func(p netip.Prefix) bool { return slices.ContainsFunc(other.Granted, p.Overlaps) }
	return m.SharesLAN(other.Placement) && slices.ContainsFunc(m.Granted, overlapsOther)
}
