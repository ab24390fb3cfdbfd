package replicate

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// After a change of the ACL, every gateway of the organisation signs a record that acknowledges the change
// (record.Record.Acknowledges). Only the issuers wait for these records, so a gateway sends its record to them, and does not
// gossip it. The other gateways get it once, by anti-entropy. If an issuer does not take the record, it is gossiped after all.

// holderSearches are the times after an issuer's new ACL at which a gateway that still lacks that ACL opens exchanges, to learn
// which peers have it. The gateway may not reach the issuer, and must fail closed after policydb.Transit.
var holderSearches = [...]time.Duration{3 * time.Second, 6 * time.Second}

// ackTimeout is how long an issuer may take. All gateways connect to it at once, and gossip would add to its load.
const ackTimeout = 4 * peerapi.Timeout

// acknowledgements is the state with which a Broadcaster recognises and delivers acknowledgements.
type acknowledgements struct {
	unsent atomic.Pointer[record.Record] // the newest acknowledgement of this gateway, until RunAcknowledgements takes it
	added  loop.Trigger

	mu   sync.Mutex                         // guards last
	last map[trust.GatewayID]*record.Record // the current record of each gateway
}

// swap stores the current record of a gateway, and returns its previous record or nil.
func (a *acknowledgements) swap(r *record.Record) (previous *record.Record) {
	a.mu.Lock()
	defer a.mu.Unlock()
	previous, a.last[r.ID] = a.last[r.ID], r
	return previous
}

// Forget drops the last record of a gateway that is no longer a peer.
func (b *Broadcaster) Forget(id trust.GatewayID) {
	b.acks.mu.Lock()
	defer b.acks.mu.Unlock()
	delete(b.acks.last, id)
}

// Publish spreads a new record of this gateway.
func (b *Broadcaster) Publish(r *record.Record) {
	if previous := b.acks.swap(r); r.Leaf() || !r.Acknowledges(previous) {
		b.acks.unsent.Store(nil)
		b.SendRecord(r)
		return
	}
	b.acks.unsent.Store(r)
	b.acks.added.Fire()
}

// RunAcknowledgements delivers the acknowledgements of this gateway to the issuers, until ctx ends.
func (b *Broadcaster) RunAcknowledgements(ctx context.Context) error {
	for b.acks.added.Wait(ctx) {
		r := b.acks.unsent.Swap(nil)
		if r == nil {
			continue
		}
		issuers := slices.DeleteFunc(b.cfg.Registry.Issuers(), func(issuer *record.Record) bool { return !b.cfg.Peers.Alive(issuer.ID) })
		results := b.cfg.API.AskAll(ctx, ackTimeout, issuers, peerapi.Same(peerapi.Request{Op: peerapi.OpAcknowledge, Object: r.Raw}))
		failed := len(results) == 0 || slices.ContainsFunc(results, func(result peerapi.Result) bool { return result.Err != nil })
		if current, ok := b.cfg.Registry.Get(r.ID); ok && failed {
			b.SendRecord(current)
		}
	}
	return nil
}

var errNotOwnRecord = errors.New("want a record of the sender")

// HandleAcknowledge answers peerapi.OpAcknowledge. The registry verifies the record like any other.
func (b *Broadcaster) HandleAcknowledge(_ context.Context, from trust.GatewayID, req peerapi.Request, _ *peerapi.Response) error {
	sender, known := b.cfg.Registry.Get(from)
	r, err := record.Decode(req.Object)
	if err != nil || !known || r.Chain.Certificate.Identity != sender.Chain.Certificate.Identity {
		b.cfg.Report.Count("api.refused")
		return errNotOwnRecord
	}
	_, err = b.cfg.Registry.Offer(req.Object, peers.FromAcknowledgement)
	return err
}

// searchHolders schedules the holderSearches if a record has an issuer's new ACL.
func (b *Broadcaster) searchHolders(r, previous *record.Record) {
	if previous == nil || !r.Policy.After(previous.Policy) || !r.Issues || !b.cfg.Registry.SameOrganisation(r) {
		return
	}
	for _, delay := range holderSearches {
		time.AfterFunc(delay, func() {
			if own, ok := b.cfg.Registry.Get(b.cfg.Self.ID); ok && r.Policy.After(own.Policy) {
				b.cfg.Exchanges.Trigger()
			}
		})
	}
}
