package peers

import (
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// rollbacks finds the gateways that have gone back to an older ACL or older peer keys, as after a restore from a backup.
// A restored gateway normally learns of its loss from its own earlier record. If the gateway renews its certificate right
// after the restore, its new record supersedes the earlier record before the gateway has seen that record. Each peer
// therefore keeps the earlier record, and returns it to the gateway (OfferEarlierRecord).
type rollbacks struct {
	mu      sync.Mutex                         // guards all below
	last    map[trust.GatewayID]*record.Record // the current records that have an ACL or peer keys
	pending map[trust.GatewayID]*record.Record // earlier records with a later ACL or later peer keys than the current record
}

// observe compares the new current record of another gateway with the previous record, and starts or ends a rollback.
func (b *rollbacks) observe(r *record.Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if last := b.last[r.ID]; last != nil && isRollback(last, r) && b.pending[r.ID] == nil {
		b.pending[r.ID] = last
	}
	if earlier := b.pending[r.ID]; earlier != nil && !isRollback(earlier, r) {
		delete(b.pending, r.ID)
	}
	delete(b.last, r.ID)
	if r.Policy != (trust.PolicyStamp{}) || len(r.PeerKeys) > 0 {
		b.last[r.ID] = r
	}
}

// isRollback reports whether a record lacks the ACL or the peer keys of an earlier record of its gateway.
func isRollback(earlier, r *record.Record) bool {
	return earlier.Policy.After(r.Policy) || r.PeerKeys.Lacks(earlier.PeerKeys)
}

// expire forgets the gateways that have no record any more.
func (b *rollbacks) expire(book *record.Book) {
	gone := func(id trust.GatewayID, _ *record.Record) bool {
		_, known := book.Get(id)
		return !known
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.last, gone)
	maps.DeleteFunc(b.pending, gone)
}

// RolledBack returns one record for each gateway that has gone back to an older ACL or older peer keys: the last record
// that the gateway signed before the rollback.
func (g *Registry) RolledBack() []*record.Record {
	g.rollbacks.mu.Lock()
	defer g.rollbacks.mu.Unlock()
	return slices.Collect(maps.Values(g.rollbacks.pending))
}

// RollbackReported removes a gateway from RolledBack.
func (g *Registry) RollbackReported(id trust.GatewayID) {
	g.rollbacks.mu.Lock()
	defer g.rollbacks.mu.Unlock()
	delete(g.rollbacks.pending, id)
}

// OfferEarlierRecord verifies an earlier record of this gateway that a peer returns, and passes it to the listener.
func (g *Registry) OfferEarlierRecord(raw []byte) error {
	r, err := record.Decode(raw)
	if err == nil {
		// The certificate may have expired by now, so the record is verified at the start of the validity.
		r, err = record.Verify(g.self.Root, raw, r.Chain.Certificate.NotBefore)
	}
	switch {
	case err != nil:
		return err
	case r.ID != g.self.ID:
		return errors.New("not a record of this gateway")
	}
	g.listener.EarlierRecordSeen(r)
	return nil
}
