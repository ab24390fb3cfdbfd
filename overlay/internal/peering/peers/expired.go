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

// MaxExpired bounds the records of Expired to what one delegation may have running. The newest stay.
const MaxExpired = 2048

// Expired returns the last records of the members whose certificates have expired and can still be renewed, sorted
// by ByName. They give no access: introductions go to their endpoints, and a recovery keeps these members.
func (g *Registry) Expired() []*record.Record { return g.updateExpired(nil) }

// updateExpired adds records to those of Expired, and drops those that were renewed, replaced or revoked since.
func (g *Registry) updateExpired(more []*record.Record) []*record.Record {
	g.expiredMu.Lock()
	defer g.expiredMu.Unlock()
	if len(g.expired)+len(more) == 0 {
		return nil
	}
	type name struct{ organisation, gateway string }
	nameOf := func(r *record.Record) name { return name{r.Chain.Delegation.Organisation, r.Chain.Certificate.Gateway} }
	taken, now := make(map[name]bool), g.self.Now()
	for _, r := range g.book.All() {
		taken[nameOf(r)] = r.ID == g.self.ID || !g.Revoked(r.Chain)
	}
	all := slices.Concat(g.expired, more)
	slices.SortFunc(all, func(a, b *record.Record) int {
		return b.Chain.Certificate.NotAfter.Compare(a.Chain.Certificate.NotAfter)
	})
	g.expired = nil
	for _, r := range all {
		c := r.Chain.Certificate
		switch {
		case taken[nameOf(r)] || r.Left || c.Ephemeral || g.Revoked(r.Chain) || !now.Before(c.NotAfter.Add(state.RenewalGrace)):
		case len(g.expired) == MaxExpired:
			g.report.Count("record.expired-evicted")
			g.report.Log.Warn("too many expired members, so a recovery would not keep the oldest", "peer", c.Gateway, "site", c.Site)
		default:
			g.expired, taken[nameOf(r)] = append(g.expired, r), true
		}
	}
	return slices.SortedFunc(slices.Values(g.expired), ByName)
}

func (g *Registry) hasExpired(r *record.Record, now time.Time) bool {
	return r.Chain.Certificate.Identity != g.self.Certificate().Identity && errors.Is(g.self.Root.ValidAt(r.Chain, now), trust.ErrExpired)
}

// expireRecords is Book.Expire, and keeps the records for Expired.
func (g *Registry) expireRecords(now time.Time) []trust.GatewayID {
	ending := slices.DeleteFunc(g.book.All(), func(r *record.Record) bool { return !g.hasExpired(r, now) })
	removed := g.book.Expire(now)
	g.updateExpired(ending)
	return removed
}

// loadExpired moves the expired records from those of the last run to Expired.
func (g *Registry) loadExpired() error {
	var expired []*record.Record
	now := g.self.Now()
	g.stored = slices.DeleteFunc(g.stored, func(raw []byte) bool {
		r, err := record.Decode(raw)
		if err != nil || !g.hasExpired(r, now) {
			return false
		}
		if r, err = record.Verify(g.self.Root, raw, r.Chain.Certificate.NotBefore); err == nil {
			expired = append(expired, r)
		}
		return err == nil
	})
	if len(expired) == 0 {
		return nil
	}
	g.expiredWhileOff = true
	// The revocation of a record may have expired with it, while this gateway was off.
	raws, err := state.LoadList(g.self.Store, state.FileRevocations)
	if g.AwaitsRevocations() { // no peer has such a revocation any more
		expired = nil
	}
	revocations := trust.NewRevocations(g.self.Root)
	for _, raw := range raws {
		_, _ = revocations.Add(raw, time.Time{}) // loadRevocations has verified them
	}
	g.updateExpired(slices.DeleteFunc(expired, func(r *record.Record) bool { return revocations.Revoked(r.Chain) }))
	return g.self.Tolerate(state.FileRevocations, err)
}

// ExpiredWhileOff reports whether records of the last run had expired at this start.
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
