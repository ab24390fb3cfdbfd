package peers

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// A gateway is a member until it is removed, also if it is cut off for so long that its certificate expires. The Registry
// therefore moves the last record of such a member from the book to the list of Expired, and keeps the record there until
// the member is back, replaced or revoked. No time limit applies, because this gateway's own clock may be years ahead.

// MaxExpired bounds the records of Expired to the number of gateways that one delegation may have running. The records
// that expired last are kept.
const MaxExpired = 2048

// Expired returns the last records of the members whose certificates have expired, sorted by ByName. The records give no access.
func (g *Registry) Expired() []*record.Record { return g.updateExpired(nil) }

// updateExpired adds more records to the list of Expired, and returns the list. It drops the members that were renewed,
// replaced or revoked.
func (g *Registry) updateExpired(more []*record.Record) []*record.Record {
	g.expiredMu.Lock()
	defer g.expiredMu.Unlock()
	if len(g.expired)+len(more) == 0 {
		return nil
	}
	type name struct{ organisation, gateway string }
	nameOf := func(r *record.Record) name { return name{r.Chain.Delegation.Organisation, r.Chain.Certificate.Gateway} }
	taken := make(map[name]bool) // the names that a current member or a later expired record has
	// A revoked member does not hold its name, unless that member is this gateway.
	for _, r := range g.book.All() {
		taken[nameOf(r)] = r.ID == g.self.ID || !g.revocations.Revoked(r.Chain)
	}
	all := slices.Concat(g.expired, more)
	// The latest expiry comes first, so that the latest record of a name wins, and the oldest records exceed MaxExpired.
	slices.SortFunc(all, func(a, b *record.Record) int {
		return b.Chain.Certificate.NotAfter.Compare(a.Chain.Certificate.NotAfter)
	})
	g.expired = nil
	for _, r := range all {
		c := r.Chain.Certificate
		switch {
		case taken[nameOf(r)] || r.Left || c.Ephemeral || g.revocations.Revoked(r.Chain): // The record is dropped.
		case len(g.expired) == MaxExpired:
			g.report.Count("record.expired-evicted")
			g.report.Log.Warn("too many expired members, so the oldest is forgotten", "peer", c.Gateway, "site", c.Site)
		default:
			g.expired = append(g.expired, r)
			taken[nameOf(r)] = true
		}
	}
	return slices.SortedFunc(slices.Values(g.expired), ByName)
}

// hasExpired reports whether a record belongs to another gateway, and has an expired certificate.
func (g *Registry) hasExpired(r *record.Record, now time.Time) bool {
	isOwn := r.Chain.Certificate.Identity == g.self.Certificate().Identity
	return !isOwn && errors.Is(g.self.Root.ValidAt(r.Chain, now), trust.ErrExpired)
}

// expireRecords moves the expired records from the book to the list of Expired, and returns the removed gateways.
func (g *Registry) expireRecords(now time.Time) []trust.GatewayID {
	ending := slices.DeleteFunc(g.book.All(), func(r *record.Record) bool { return !g.hasExpired(r, now) })
	removed := g.book.Expire(now)
	g.updateExpired(ending)
	return removed
}

// loadExpired moves the expired records from the stored records of the last run to the list of Expired.
func (g *Registry) loadExpired() error {
	var expired []*record.Record
	now := g.self.Now()
	g.stored = slices.DeleteFunc(g.stored, func(raw []byte) bool {
		r, err := record.Decode(raw)
		if err != nil || !g.hasExpired(r, now) {
			return false
		}
		// The certificate has expired, so the record is verified at the start of the validity.
		if r, err = record.Verify(g.self.Root, raw, r.Chain.Certificate.NotBefore); err == nil {
			expired = append(expired, r)
		}
		return err == nil
	})
	if len(expired) == 0 {
		return nil
	}
	g.expiredWhileOff = true
	// The revocation of a record may have expired with the record while this gateway was off, so the file is read again.
	revocations, err := g.revocations.ReadStored()
	if g.revocations.Lost() { // No peer has the expired revocations, so any record may be revoked.
		expired = nil
	}
	g.updateExpired(slices.DeleteFunc(expired, func(r *record.Record) bool { return revocations.Revoked(r.Chain) }))
	return g.self.Tolerate(state.FileRevocations, err)
}

// ExpiredWhileOff reports whether any stored record of the last run had expired when this run started.
func (g *Registry) ExpiredWhileOff() bool { return g.expiredWhileOff }

// ExpiredEndpoints returns the last validated endpoints of the members of Registry.Expired.
func (t *Table) ExpiredEndpoints() (out []netip.AddrPort) {
	expired := t.registry.Expired()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range expired {
		if addr, ok := t.validated[r.ID]; ok {
			out = append(out, addr)
		}
	}
	return out
}
