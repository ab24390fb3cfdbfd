package membership

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// ledgerChanged makes the next round of Run ask the other issuers to pull this ledger.
func (s *Service) ledgerChanged() {
	s.unreplicated.Store(true)
	s.stale.Fire()
}

// pullLedgers merges the ledgers of the organisation's other issuers that are up. It does not wait for the rest: a
// name or prefix that is assigned twice meanwhile is resolved by a later merge.
func (s *Service) pullLedgers(ctx context.Context) {
	i := s.Issuer()
	if i == nil {
		return
	}
	s.report.WarnIf("ledger", "names and prefixes of removed gateways are not free", s.releaseRevoked(i))
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	back := s.unreplicated.Swap(false)
	for _, r := range s.registry.Issuers() {
		if r.ID == s.self.ID || !s.peers.Alive(r.ID) {
			continue
		}
		wg.Go(func() {
			if err := s.pullLedger(ctx, i, r.ID, back); err != nil {
				s.report.Count("ledger.failed")
				s.report.Log.Debug("ledger of another issuer not merged", "peer", r.Chain.Certificate.Gateway, "err", err)
			}
		})
	}
}

// pullLedger merges the ledger of one issuer. back asks that issuer to pull this one in turn.
func (s *Service) pullLedger(ctx context.Context, i *ca.Issuer, id trust.GatewayID, back bool) error {
	last, _ := s.merged.LoadOrStore(id, []byte(nil))
	resp, err := s.api.Ask(ctx, id, peerapi.Request{Op: peerapi.OpLedger, Object: last.([]byte), Back: back})
	if err != nil || resp.Ledger == nil {
		return err
	}
	conflicts, err := i.Merge(id, resp.Ledger)
	if err != nil {
		return err
	}
	for _, e := range conflicts {
		s.report.Log.Warn("gateway name went to another machine", "peer", e.Gateway, "err", e.Text)
		s.report.Emit(e)
	}
	sum := sha256.Sum256(resp.Ledger)
	s.merged.Store(id, sum[:])
	return nil
}

// HandleLedger answers peerapi.OpLedger with a snapshot of the ledger, unless the request has its hash.
func (s *Service) HandleLedger(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	i := s.Issuer()
	if i == nil {
		return ca.ErrNotIssuer
	}
	if err := s.requireIssuer(from, req); err != nil {
		return err
	}
	if req.Back {
		s.stale.Fire()
	}
	raw, err := i.Snapshot(s.self.Now())
	if sum := sha256.Sum256(raw); !bytes.Equal(sum[:], req.Object) {
		resp.Ledger = raw
	}
	return err
}

// requireIssuer refuses a peer that has not shown an issuing key. The root CA may be at another organisation, but
// only issuers of this organisation get the ledger.
func (s *Service) requireIssuer(from trust.GatewayID, req peerapi.Request) error {
	if r, ok := s.registry.Get(from); ok && s.registry.IsIssuer(r) && (req.Op != peerapi.OpLedger || s.registry.SameOrganisation(r)) {
		return nil
	}
	s.report.Count("api.refused")
	s.report.Refuse(s.registry.NameOf(from), "it is not known as an issuer, and asked for %q", req.Op)
	return errors.New("only an issuer may ask that")
}
