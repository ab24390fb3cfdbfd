package replicate

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// After a change of the ACL, every gateway of the organisation signs a record that acknowledges the change
// (record.Record.Acknowledges). Only the issuers wait for these records, so a gateway sends its record to them. Neither
// gossip nor the periodic exchanges spread it, unless no issuer can take it. Another gateway that needs such records asks for them.

const (
	// ackTimeout is how long an issuer may take, because all gateways connect to it at once. It asks for the missing records later.
	ackTimeout = 4 * peerapi.Timeout
	// maxAsked bounds the concurrent requests of AskGateways.
	maxAsked = 32
)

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
		issuers, request := b.liveIssuers(), peerapi.Request{Op: peerapi.OpAcknowledge, Object: r.Raw}
		results := b.cfg.API.AskAll(ctx, b.cfg.API.TimeoutForAll(ackTimeout, issuers), issuers, peerapi.Same(request))
		waitsForGossip := slices.ContainsFunc(results, func(result peerapi.Result) bool { return peerapi.IsUnknownOp(result.Err) })
		if current, ok := b.cfg.Registry.Get(r.ID); ok && (len(results) == 0 || waitsForGossip) {
			b.SendRecord(current)
		}
	}
	return nil
}

var errNotOwnRecord = errors.New("want a record of the sender")

// HandleAcknowledge answers peerapi.OpAcknowledge. The registry verifies the record like any other. A request without
// a record asks for the record of this gateway.
func (b *Broadcaster) HandleAcknowledge(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	if own, ok := b.cfg.Registry.Get(b.cfg.Self.ID); ok && len(req.Object) == 0 {
		resp.Object = own.Raw
		return nil
	}
	return b.offerOwnRecord(from, req.Object)
}

// offerOwnRecord offers the registry a record that a peer has sent as its own.
func (b *Broadcaster) offerOwnRecord(from trust.GatewayID, raw []byte) error {
	sender, known := b.cfg.Registry.Get(from)
	r, err := record.Decode(raw)
	if err != nil || !known || r.Chain.Certificate.Identity != sender.Chain.Certificate.Identity {
		b.cfg.Report.Count("api.refused")
		return errNotOwnRecord
	}
	_, err = b.cfg.Registry.Offer(raw, peers.FromAcknowledgement)
	return err
}

// AskGateways fetches the current records of those gateways that answer probes, and returns within peerapi.Timeout.
func (b *Broadcaster) AskGateways(ctx context.Context, gateways []*record.Record) {
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	var requests errgroup.Group
	requests.SetLimit(maxAsked)
	for _, r := range gateways {
		if r.Capabilities&record.ComparesContents == 0 || r.Leaf() || !b.cfg.Peers.Alive(r.ID) || ctx.Err() != nil {
			continue
		}
		requests.Go(func() error {
			resp, err := b.cfg.API.Ask(ctx, r.ID, peerapi.Request{Op: peerapi.OpAcknowledge})
			if err != nil {
				return err
			}
			return b.offerOwnRecord(r.ID, resp.Object)
		})
	}
	if err := requests.Wait(); err != nil {
		b.cfg.Report.Log.Debug("a gateway has not sent its record", "err", err)
	}
}

// AskIssuer fetches the acknowledgements that one live issuer has, and returns within peerapi.Timeout.
func (b *Broadcaster) AskIssuer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	for _, issuer := range peers.Sample(b.liveIssuers(), 1) {
		if err := b.cfg.Exchanges.Sync(ctx, issuer.ID); err != nil {
			b.cfg.Report.Log.Debug("an issuer has not sent its records", "peer", issuer.ID.Short(), "err", err)
		}
	}
}

func (b *Broadcaster) liveIssuers() []*record.Record {
	return slices.DeleteFunc(b.cfg.Registry.Issuers(), func(issuer *record.Record) bool { return !b.cfg.Peers.Alive(issuer.ID) })
}
