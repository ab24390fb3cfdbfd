package peers

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// The records of leaves are in a directory of their own, which is kept in memory only. When a session with a leaf opens,
// Activate copies the leaf's record into the book of the gateways, and Deactivate drops the copy when the session ends.
// The other methods of a Registry see only such active leaves, so that no pass over all members grows with the directory.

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

// OnDemand reports whether this member or the other member with an ID is a leaf. Two such members do not gossip, and
// have a session only while they need the session.
func (g *Registry) OnDemand(id trust.GatewayID) bool {
	r, known := g.book.Get(id)
	otherIsLeaf := known && r.Leaf()
	return id != g.self.ID && (g.self.Certificate().Leaf || otherIsLeaf)
}

// HomesFor returns the gateways that can be home gateways of the leaf with a certificate, in the order of preference.
// That is the order of Rendezvous, except that Intermittent gateways, such as laptops and programs, come last.
func (g *Registry) HomesFor(leaf trust.Chain) []*record.Record {
	all := g.book.Find(func(r *record.Record) bool { return r.Serves() && r.Chain.Delegation.SameOrganisation(leaf.Delegation) })
	all = slices.DeleteFunc(all, func(r *record.Record) bool { return g.revocations.Revoked(r.Chain) })
	all = Rendezvous(all, leaf.Certificate.Identity[:])
	intermittent := slices.DeleteFunc(slices.Clone(all), func(r *record.Record) bool { return !g.Intermittent(r) })
	return append(slices.DeleteFunc(all, g.Intermittent), intermittent...)
}

// LeafSite is a site that has leaves.
type LeafSite struct {
	*record.Record     // the first leaf of the site
	Leaves         int // the number of leaves
}

// LeafSites returns the sites of the leaves in the directory that are members now, sorted by ByName.
func (g *Registry) LeafSites() []LeafSite {
	sites := make(map[site.ID]LeafSite)
	for _, r := range g.directory.All() {
		if id := site.Of(r.Chain); g.IsMember(r) {
			sites[id] = LeafSite{cmp.Or(sites[id].Record, r), sites[id].Leaves + 1}
		}
	}
	return slices.SortedFunc(maps.Values(sites), func(a, b LeafSite) int { return ByName(a.Record, b.Record) })
}

// MembersOfAllSites is Members, with one leaf for each site whose leaves have no session with this gateway.
func (g *Registry) MembersOfAllSites() []*record.Record {
	members := g.Members()
	for _, s := range g.LeafSites() {
		if !slices.ContainsFunc(members, func(r *record.Record) bool { return site.Of(r.Chain) == site.Of(s.Chain) }) {
			members = append(members, s.Record)
		}
	}
	return members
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
