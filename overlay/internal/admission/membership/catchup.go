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
	// catchUpWait is how long after its start an issuer waits for the mesh. Data that arrives later is merged as well,
	// but the issuer may have granted something by then.
	catchUpWait = 5 * time.Second
	// catchUpPeers is how many peers an issuer asks for records and revocations. A single peer is not enough, because
	// that peer may have been restored from a backup too.
	catchUpPeers = 3
	// revocationPeers is how many members an issuer asks for an expired revocation. Members that joined after the expiry
	// never had the revocation.
	revocationPeers = 8
)

// ReadyIssuer returns the issuer for a caller that is about to grant or renew. The state of the issuer may be from a
// backup. After a start, ReadyIssuer therefore waits up to catchUpWait for the records and revocations of the peers and
// for the ledgers of the other issuers. It returns ca.ErrNotIssuer if this gateway is no issuer, or the error of ctx.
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

// catchUp synchronises with some peers and pulls the ledgers. It reports whether at least one peer and all other issuers
// have answered.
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

// fetchRevocations passes the renewal request of an expired gateway to some members, and merges the revocations of that
// gateway with which they answer. The issuer may not know of the removal otherwise: expired revocations are not
// replicated, and a restored ledger may lack the tombstone.
func (s *Service) fetchRevocations(ctx context.Context, request []byte) {
	members := slices.DeleteFunc(s.registry.Members(), func(r *record.Record) bool {
		return r.Issues || r.Chain.Certificate.Ephemeral || !s.peers.Alive(r.ID)
	})
	ask := peerapi.Same(peerapi.Request{Op: peerapi.OpRenewExpired, Object: request})
	for _, result := range s.api.AskAll(ctx, peerapi.Timeout/2, peers.Sample(members, revocationPeers), ask) {
		if reply, err := trust.DecodeRenewalReply(result.Response.Object); err == nil {
			_ = s.revocations.Merge(reply.Revocations) // the registry counts an invalid revocation
		}
	}
}

// alone reports whether the store names no other gateway that could be asked. Call it before Registry.Restore.
func (s *Service) alone(i *ca.Issuer) bool {
	return len(s.registry.Stored()) <= 1 && len(i.Members()) <= 1
}
