package peers

import (
	"bytes"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
)

// The records of leaves are in a directory of their own, which is kept in memory only. The other methods of a Registry
// see a leaf only between Activate and Deactivate, so that no pass over all members grows with the directory.

// Directory returns the records of leaves. The caller must not change it; Offer adds to it.
func (g *Registry) Directory() *record.Book { return g.directory }

// Find returns the records of gateways and active leaves that match. match must not call the registry.
func (g *Registry) Find(match func(*record.Record) bool) []*record.Record { return g.book.Find(match) }

// Activate makes a leaf of the directory a member like any other, or updates the record of such a leaf.
func (g *Registry) Activate(r *record.Record) {
	g.book.Copy(r)
	g.remember(r, false)
	g.listener.RecordAccepted(r, FromLookup)
}

// Deactivate undoes Activate. The record of a gateway stays.
func (g *Registry) Deactivate(id trust.GatewayID) { g.book.DropCopy(id) }

// OnDemand reports whether this member or another is a leaf. The two do not gossip, and have a session only while
// they need one.
func (g *Registry) OnDemand(id trust.GatewayID) bool {
	r, known := g.book.Get(id)
	return id != g.self.ID && (g.self.Certificate().Leaf || known && r.Leaf())
}

// HomesFor returns the gateways that can serve the leaf with a certificate, the preferred one first.
func (g *Registry) HomesFor(leaf trust.Chain) []*record.Record {
	all := g.book.Find(func(r *record.Record) bool { return r.Serves() && r.Chain.Delegation.Kin(leaf.Delegation) })
	return Rendezvous(slices.DeleteFunc(all, func(r *record.Record) bool { return g.Revoked(r.Chain) }), leaf.Certificate.Identity[:])
}

// Rendezvous sorts gateways by a hash of a key and their ID (highest random weight, as in RFC 2991, section 4). Keys
// spread evenly over the gateways, and a gateway that comes or goes moves only its own keys.
func Rendezvous(gateways []*record.Record, key []byte) []*record.Record {
	weights := make(map[*record.Record][]byte, len(gateways))
	for _, r := range gateways {
		weights[r] = new(trust.Hash("rendezvous", key, r.ID[:]))[:]
	}
	slices.SortFunc(gateways, func(a, b *record.Record) int { return bytes.Compare(weights[b], weights[a]) })
	return gateways
}
