package ca

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// After a recovery, the new issuer starts a new ledger, and the other issuers of the replaced root CA key stop issuing.
// Those former issuers may have removed gateways that the new issuer has not heard of. The new issuer therefore fetches
// their tombstones: FormerIssuers says whom to ask, FormerPage answers at the former issuer, and Inherit merges the answer.

// FormerIssuers returns the members that were issuers before the root CA key was replaced, and whose tombstones
// no issuer has fetched since. They may have removed a gateway behind a partition.
func (i *Issuer) FormerIssuers() (out []trust.GatewayID) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, m := range i.ledger.members.rows {
		issuedUnderEarlierKey := m.Issued < i.ledger.term
		tombstonesPending := m.HandedOver < m.Issued
		if m.live() && issuedUnderEarlierKey && tombstonesPending {
			out = append(out, trust.IDOf(i.cfg.Root.ID(), trust.IdentityKey(m.Identity)))
		}
	}
	return out
}

// FormerPage is Issuer.Page for the tombstones of the ledger that a former issuer has in its store; d is any current delegation.
// The stored ledger does not change any more, so a cursor is a position in its sorted tombstones, and is valid across restarts.
func FormerPage(store meshtypes.Store, d *trust.Delegation, cursor string) ([]byte, error) {
	old, err := loadLedger(store, d)
	if err != nil {
		return nil, err
	}
	// A temporary ledger numbers the sorted tombstones. Its session is the stored ledger's ID, which is the same in every run.
	l := newLedger(d)
	l.session = old.id
	for _, origin := range old.tombstones() {
		l.members.merge(origin, old.members.rows[origin])
	}
	return l.page(cursor)
}

// tombstones returns the keys of the tombstones, sorted.
func (l *ledger) tombstones() (out []key) {
	for origin, m := range l.members.rows {
		if m.ended() {
			out = append(out, origin)
		}
	}
	slices.SortFunc(out, func(a, b key) int { return slices.Compare(a[:], b[:]) })
	return out
}

// Inherit is Merge for a FormerPage: it takes only the tombstones. With the last page, or with nil, it records
// that this former issuer has nothing more to hand over.
func (i *Issuer) Inherit(from trust.GatewayID, raw []byte) (Merged, error) {
	var p page
	if raw != nil {
		if err := json.Unmarshal(raw, &p); err != nil {
			return Merged{}, err
		}
	}
	if err := p.Rows.check(); err != nil {
		return Merged{}, err
	}
	now := i.now()
	return Merged{Cursor: p.Cursor, More: p.More}, i.update(now, func(l *ledger) error {
		l.inherit(p.Rows, now)
		for origin, m := range l.members.rows {
			if !p.More && m.Issued > 0 && trust.IDOf(i.cfg.Root.ID(), trust.IdentityKey(m.Identity)) == from {
				l.members.merge(origin, &member{HandedOver: m.Issued})
			}
		}
		return l.checkSize()
	})
}

// inherit merges the tombstones of a ledger from before the root CA key was replaced. The issuing key of that ledger may
// have been stolen, so inherit takes nothing else. It also caps the times and terms, which an attacker may have set far ahead.
func (l *ledger) inherit(old rows, now time.Time) {
	for origin, m := range old.Members {
		if m.ended() {
			l.members.merge(origin, &member{
				certFields: certFields{Gateway: m.Gateway, Site: m.Site, Identity: m.Identity},
				Ended:      earliest(m.Ended, now).UTC(),
				Until:      earliest(m.Until, now.Add(CertificateLifetime)).UTC(),
				Removed:    min(m.Removed, l.term-1),
				Replaced:   min(m.Replaced, l.term-1),
			})
		}
	}
}
