package ca

import (
	"cmp"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// poolRow is the row of a pool that an organisation file has declared. The key of the row is SitePool.String.
// A declared pool exists until it is deleted, even if its tickets expire or are cancelled.
type poolRow struct {
	declared.SitePool
	Changed int64 `json:"changed"` // Unix time
	Deleted bool  `json:"deleted,omitempty"`
}

// join keeps the later change. If both changes have the same time, the deletion wins.
func (p poolRow) join(other poolRow) poolRow {
	if cmp.Or(cmp.Compare(other.Changed, p.Changed), compareBools(other.Deleted, p.Deleted)) > 0 {
		return other
	}
	return p
}

func (p poolRow) check(name string) error {
	if name != p.String() || p.Prefix != p.Prefix.Masked() {
		return fmt.Errorf("%.100q is invalid", name)
	}
	return nil
}

// declaredPools returns the pools that are not deleted.
func (l *ledger) declaredPools() (pools []declared.SitePool) {
	for _, p := range l.pools.rows {
		if !p.Deleted {
			pools = append(pools, p.SitePool)
		}
	}
	return pools
}

// setPool declares or deletes a pool. The change gets a later time than the stored row, so that the change wins even if
// the row was written while a clock was ahead.
func (l *ledger) setPool(p declared.SitePool, deleted bool, now time.Time) {
	if old, known := l.pools.rows[p.String()]; !known || old.Deleted != deleted {
		l.pools.merge(p.String(), poolRow{p, max(now.Unix(), old.Changed+1), deleted})
	}
}

// poolOf returns the pool that stands for a reusable or ephemeral ticket in an organisation file.
func poolOf(t meshtypes.TicketStatus) declared.SitePool {
	p := declared.SitePool{Site: t.Site, DeclaredPool: meshtypes.DeclaredPool{Name: t.Gateway, Ephemeral: t.Ephemeral, Leaf: t.Leaf}}
	if t.Pooled {
		p.Prefix = t.Prefixes[0]
	}
	return p
}
