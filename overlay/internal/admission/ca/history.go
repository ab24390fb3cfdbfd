package ca

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
)

// historyKey is the key of the only row of ledger.history.
const historyKey = "organisation"

type historyRow struct{ declared.History }

func (h historyRow) join(other historyRow) historyRow { return historyRow{h.Join(other.History)} }

// History returns the changes of the organisation that the issuers have observed.
func (i *Issuer) History() declared.History {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ledger.history.rows[historyKey].History
}

// SaveHistory merges a result of declared.History.Observe into the ledger.
func (i *Issuer) SaveHistory(h declared.History, now time.Time) error {
	return i.update(now, func(l *ledger) error {
		l.history.merge(historyKey, historyRow{h})
		return nil
	})
}

// Withdrew reports whether a gateway or a pool with a name was removed, or has a cancelled ticket. If a name has
// disappeared from the sites and Withdrew is false, the name belonged to a ticket that has expired.
func (i *Issuer) Withdrew(name string) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, t := range i.ledger.tickets.rows {
		if t.Gateway == name && t.Cancelled {
			return true
		}
	}
	for _, p := range i.ledger.pools.rows {
		if p.Name == name && p.Deleted {
			return true
		}
	}
	return i.ledger.removedGateways()[name]
}

// removedGateways returns the names of the gateways that were revoked or have left.
func (l *ledger) removedGateways() map[string]bool {
	names := make(map[string]bool)
	for _, m := range l.members.rows {
		if m.removed() {
			names[m.Gateway] = true
		}
	}
	return names
}
