package membership

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// catchUpWait is how long after its start an issuer waits for the mesh. What it hears later is merged as well,
	// but it may have granted something by then.
	catchUpWait = 5 * time.Second
	// catchUpPeers is how many peers it asks for records and revocations: one may have been restored with it.
	catchUpPeers = 3
	// revocationPeers is how many it asks for an expired revocation, which those that joined later never had.
	revocationPeers = 8
)

// ReadyIssuer is Issuer for a caller that is about to grant or renew. After a start it first waits until the issuer
// has the records and revocations of its peers and the ledgers of the other issuers, since its own may be from a
// backup. It returns ca.ErrNotIssuer in place of nil, or the error of ctx.
func (s *Service) ReadyIssuer(ctx context.Context) (*ca.Issuer, error) {
	for s.Issuer() != nil && !s.caughtUp.Load() && loop.Closed(s.stopped) == nil {
		if time.Since(s.opened) >= catchUpWait || s.catchUp(ctx) {
			s.caughtUp.Store(true)
		} else if !loop.Sleep(ctx, roundPause/2) {
			return nil, ctx.Err()
		}
	}
	if i := s.Issuer(); i != nil {
		return i, nil
	}
	return nil, ca.ErrNotIssuer
}

// catchUp reports whether a peer and all other issuers have answered.
func (s *Service) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	ids := s.registry.Draw(catchUpPeers, s.peers.Alive)
	synced := make([]bool, len(ids))
	var wg sync.WaitGroup
	for n, id := range ids {
		wg.Go(func() { synced[n] = s.listener.Deliver(ctx, id) == nil })
	}
	wg.Wait()
	return slices.Contains(synced, true) && s.pullLedgers(ctx)
}

// fetchRevocations passes the renewal request of an expired gateway to some members, which answer with the
// revocations of it that they have. Expired ones are not replicated, and a restored ledger may lack the tombstone.
func (s *Service) fetchRevocations(ctx context.Context, request []byte) {
	members := slices.DeleteFunc(s.registry.Members(), func(r *record.Record) bool {
		return r.Issues || r.Chain.Certificate.Ephemeral || !s.peers.Alive(r.ID)
	})
	ask := peerapi.Same(peerapi.Request{Op: peerapi.OpRenewExpired, Object: request})
	for _, result := range s.api.AskAll(ctx, peerapi.Timeout/2, peers.Sample(members, revocationPeers), ask) {
		if reply, err := trust.DecodeRenewalReply(result.Response.Object); err == nil {
			_ = s.registry.MergeRevocations(reply.Revocations) // the registry counts a bad one
		}
	}
}

// alone reports whether the store names no other gateway that could be asked. Call it before Registry.Restore.
func (s *Service) alone(i *ca.Issuer) bool {
	return len(s.registry.Stored()) <= 1 && len(i.Members()) <= 1
}
