package record

import (
	"bytes"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A machine that enrols under the name of an existing gateway, for example to replace broken hardware, has a new identity
// and so a new ID. Its record supersedes the record of the old gateway, which the book then removes.

// rivalsLocked compares r with the other gateways that have the same name. holder is a gateway that supersedes r, or nil.
// losers are the gateways that r supersedes; this gateway is never among them.
func (b *Book) rivalsLocked(r *Record) (holder *Record, losers []trust.GatewayID) {
	for _, id := range b.names[r.name()] {
		switch other := b.entries[id].record; {
		case id == r.ID: // the stored record of the same gateway
		case b.Supersedes(other, r):
			return other, nil
		case id != b.self && b.Supersedes(r, other):
			losers = append(losers, id)
		}
	}
	return nil, losers
}

func (r *Record) name() string { return r.Chain.Certificate.Gateway }

// Supersedes reports whether r replaces another gateway with the same name. The later epoch wins, then the higher
// generation, then the smaller identity. The result is false unless the issuer of r could have certified the other
// gateway. Otherwise one organisation could displace the gateways of all other organisations.
func (r *Record) Supersedes(other *Record) bool {
	c, d := r.Chain.Certificate, r.Chain.Delegation
	oc, od := other.Chain.Certificate, other.Chain.Delegation
	if !r.mayReplace(other) {
		return false
	}
	if d.Epoch != od.Epoch {
		return d.Epoch > od.Epoch
	}
	if c.Generation != oc.Generation {
		return c.Generation > oc.Generation
	}
	return bytes.Compare(c.Identity[:], oc.Identity[:]) < 0
}

// mayReplace reports whether the issuer of r could have certified the other gateway.
func (r *Record) mayReplace(other *Record) bool {
	d, od := r.Chain.Delegation, other.Chain.Delegation
	if d.Number == od.Number {
		return true
	}
	return d.Organisation == od.Organisation && strings.HasPrefix(other.Chain.Certificate.Site, d.SitePrefix)
}

// Supersedes is Record.Supersedes, except that a revoked record loses against one that is not.
func (b *Book) Supersedes(r, other *Record) bool {
	otherRevoked := b.revoked(other)
	if otherRevoked != b.revoked(r) {
		return otherRevoked && r.mayReplace(other)
	}
	return r.Supersedes(other)
}
