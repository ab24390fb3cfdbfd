package core

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
)

// WhoIs returns the owner of a source address. The owner is the gateway from which WireGuard accepts packets with that
// address, or this gateway. A grant or an announcement alone does not count: the route must be installed here. WhoIs
// takes a table lookup and no network traffic.
//
// It returns ErrUnknownGateway for any other address and for a revoked gateway, or ErrClosed.
func (m *Mesh) WhoIs(addr netip.Addr) (Caller, error) {
	if err := m.errIfClosed(); err != nil {
		return Caller{}, err
	}
	addr = addr.Unmap()
	id, hasOwner := m.reconciler.Sender(addr)
	if !hasOwner { // no peer may send from the address, so only this gateway can own it
		id = m.self.ID
		hasOwner = m.ownsAddr(addr)
	}
	r, known := m.registry.Get(id)
	if !hasOwner || !known || r.Left || m.db.Revocations.Revoked(r.Chain) {
		return Caller{}, fmt.Errorf("owner of %v: %w", addr, ErrUnknownGateway)
	}
	c := r.Chain.Certificate
	return Caller{Gateway: c.Gateway, Site: c.Site, Organisation: m.registry.OrganisationOf(r), LAN: addr != r.Overlay, ID: r.ID}, nil
}

// ownsAddr reports whether addr is this gateway's overlay address, or lies in a prefix that this gateway announces and
// has not lost in a conflict.
func (m *Mesh) ownsAddr(addr netip.Addr) bool {
	if addr == m.self.Overlay {
		return true
	}
	name := m.self.Certificate().Gateway
	announces := func(r Route) bool { return r.Prefix.Contains(addr) }
	lost := func(c engine.Conflict) bool { return c.Loser == name && c.Prefix.Contains(addr) }
	return slices.ContainsFunc(m.publisher.Routes(), announces) && !slices.ContainsFunc(m.reconciler.Desired().Conflicts, lost)
}
