package overlay

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// Caller is the owner of a source address, according to its certificate.
type Caller struct {
	// Gateway is the name of the gateway that routes the address. Of several in a site it is the active one.
	Gateway string
	// Site is the site of that gateway.
	Site string
	// Organisation is the owner of that site. The founder's has the name of the mesh.
	Organisation string
	// LAN is true for an address in a prefix that the gateway announces, and false for its overlay address.
	LAN bool
	// ID identifies that gateway. Unlike its name and its IPv4 address, it never passes to another member. It stays over
	// restarts and renewals, and changes with a key rotation or a new join.
	ID GatewayID
}

// WhoIs returns the owner of a source address: the gateway from which WireGuard accepts packets with it, or this
// gateway. A grant or an announcement alone does not count: the route must be installed here. It takes a table
// lookup and no network traffic.
//
// It returns ErrUnknownGateway for any other address and for a revoked gateway, or ErrClosed.
func (m *Mesh) WhoIs(addr netip.Addr) (Caller, error) {
	if err := m.closed(); err != nil {
		return Caller{}, err
	}
	addr = addr.Unmap()
	id, ok := m.reconciler.Sender(addr)
	if !ok {
		id, ok = m.self.ID, m.owns(addr)
	}
	r, known := m.registry.Get(id)
	if !ok || !known || r.Left || m.registry.Revoked(r.Chain) {
		return Caller{}, fmt.Errorf("owner of %v: %w", addr, ErrUnknownGateway)
	}
	c := r.Chain.Certificate
	return Caller{Gateway: c.Gateway, Site: c.Site, Organisation: m.registry.OrganisationOf(r), LAN: addr != r.Overlay, ID: r.ID}, nil
}

// owns reports whether addr is the overlay address of this gateway, or in a route of its own that lost no conflict.
func (m *Mesh) owns(addr netip.Addr) bool {
	if addr == m.self.Overlay {
		return true
	}
	name := m.self.Certificate().Gateway
	return slices.ContainsFunc(m.publisher.Routes(), func(r record.Route) bool { return r.Prefix.Contains(addr) }) &&
		!slices.ContainsFunc(m.reconciler.Desired().Conflicts, func(c engine.Conflict) bool { return c.Loser == name && c.Prefix.Contains(addr) })
}
