package membership

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A grant changes in two steps. The issuer first changes its ledger, which decides what the member's next certificate
// has. The issuer then tells the member to renew (deliverGrants). If the member is down, the change stays pending,
// and remind repeats the request until the member's certificate matches the ledger.

// Widen adds prefixes and roles to a member's grant and tells the member to fetch its new certificate.
func (s *Service) Widen(ctx context.Context, req meshtypes.WidenRequest) (meshtypes.Widened, error) {
	if err := loop.Closed(s.stopped); err != nil {
		return meshtypes.Widened{}, err
	}
	i, err := s.ReadyIssuer(ctx)
	if err != nil {
		return meshtypes.Widened{}, err
	}
	s.pullLedgers(ctx)
	defer s.ledgerChanged()
	// Refuse a revoked gateway, unless another machine has taken over its name.
	for _, r := range s.registry.All() {
		isNamed := r.Chain.Certificate.Gateway == req.Gateway && s.registry.SameOrganisation(r)
		isSuccessor := func(m ca.Member) bool { return m.Gateway == req.Gateway && m.ID != r.ID.String() }
		if isNamed && s.revocations.Revoked(r.Chain) && !slices.ContainsFunc(i.Members(), isSuccessor) {
			return meshtypes.Widened{}, fmt.Errorf("gateway %s: its certificate was revoked: %w", req.Gateway, peers.ErrUnknownGateway)
		}
	}
	out, identity, err := i.Widen(req, s.self.Now())
	if err != nil {
		return meshtypes.Widened{}, err
	}
	if len(out.Added) > 0 {
		s.report.Log.Info("grant widened", "peer", out.Gateway, "site", out.Site, "routes", out.Added)
	}
	s.report.AuditEvents(ca.GrantedEvents(out)...)
	out.Pending = s.deliverGrants(ctx, i, trust.IDOf(s.self.Mesh, identity), out.Prefixes)
	return out, nil
}

// Narrow withdraws prefixes and roles from a member's grant in the ledger of i, and tells the member to fetch its new
// certificate.
func (s *Service) Narrow(ctx context.Context, i *ca.Issuer, req meshtypes.WidenRequest) (meshtypes.Widened, error) {
	if err := s.checkCurrent(i); err != nil {
		return meshtypes.Widened{}, err
	}
	out, identity, err := i.Narrow(req)
	if err != nil {
		return meshtypes.Widened{}, err
	}
	s.report.AuditEvents(ca.WithdrawnEvents(out, req.Prefixes)...)
	s.ledgerChanged()
	out.Pending = s.deliverGrants(ctx, i, trust.IDOf(s.self.Mesh, identity), out.Prefixes)
	return out, nil
}

// Move gives prefixes of other sites to a member, and returns the changed grants with that member's first. That member renews
// before the others, so that some certificate has the prefixes at all times, and the gateways keep them off their uplinks.
func (s *Service) Move(ctx context.Context, i *ca.Issuer, req meshtypes.WidenRequest) (out []meshtypes.Widened, _ error) {
	if err := s.checkCurrent(i); err != nil {
		return nil, err
	}
	s.pullLedgers(ctx)
	changes, err := i.Move(req, s.self.Now())
	if err != nil {
		return nil, err
	}
	defer s.ledgerChanged()
	for _, c := range changes {
		s.report.AuditEvents(slices.Concat(ca.GrantedEvents(c.Widened), ca.WithdrawnEvents(c.Widened, c.Lost))...)
		c.Pending = s.deliverGrants(ctx, i, trust.IDOf(s.self.Mesh, c.Identity), c.Prefixes)
		out = append(out, c.Widened)
	}
	return out, nil
}

// remind tells each member that is up to renew its certificate, in two cases:
//
//   - The certificate differs from the grant in the ledger, because the member was down or a request was lost.
//   - The certificate is not valid yet, because this issuer's clock was ahead when it signed.
func (s *Service) remind(ctx context.Context) {
	i := s.Issuer()
	if i == nil {
		return
	}
	for _, r := range s.registry.All() {
		if ctx.Err() != nil {
			return
		}
		c := r.Chain.Certificate
		isDown := !s.peers.Alive(r.ID) && r.ID != s.self.ID
		if isDown || s.revocations.Revoked(r.Chain) {
			continue
		}
		var err error
		switch next := i.NextGrants(r.Chain); { // the prefixes that the ledger grants
		case !sameGrants(next, c.Prefixes()) || !i.HasCurrentRoles(c):
			err = s.deliverGrants(ctx, i, r.ID, next)
		case r.ID != s.self.ID && ca.NotYetValid(c, s.self.Now()):
			err = s.askToRenew(ctx, r.ID)
		}
		if err != nil {
			s.report.Log.Debug("new certificate not delivered", "peer", c.Gateway, "err", err)
		}
	}
}

// deliverGrants makes a gateway renew, unless its certificate already has these prefixes and its current roles.
// An error says why the gateway has not renewed yet.
func (s *Service) deliverGrants(ctx context.Context, i *ca.Issuer, id trust.GatewayID, prefixes []netip.Prefix) error {
	if err := s.awaitNewHolder(ctx, i, id, prefixes); err != nil {
		return err
	}
	if id == s.self.ID {
		if sameGrants(prefixes, s.self.Granted()) && i.HasCurrentRoles(s.self.Certificate()) {
			return nil
		}
		return s.renew(ctx)
	}
	r, ok := s.registry.Get(id)
	if !ok {
		return fmt.Errorf("no record of it is known: %w", peers.ErrNoPath)
	}
	c := r.Chain.Certificate
	recordLags := i.SignedAfter(c) // the gateway may then have other grants than its record shows
	if !recordLags && sameGrants(prefixes, c.Prefixes()) && i.HasCurrentRoles(c) {
		return nil
	}
	return s.askToRenew(ctx, id)
}

// sameGrants reports whether two lists of prefixes are equal, apart from their order and from prefixes within others.
func sameGrants(a, b []netip.Prefix) bool { return slices.Equal(cidr.Normalize(a), cidr.Normalize(b)) }

// askToRenew tells a member to renew its certificate. HandleWidened answers the request.
func (s *Service) askToRenew(ctx context.Context, id trust.GatewayID) error {
	ctx, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout) // the member makes its own request before it responds
	defer cancel()
	_, err := s.api.Ask(ctx, id, peerapi.Request{Op: peerapi.OpWidened})
	return err
}

// HandleWidened answers peerapi.OpWidened by renewing this gateway's certificate. An issuer sends that request after any
// change of the grant, also a narrowing. The request has no content, and only an issuer may send it.
func (s *Service) HandleWidened(ctx context.Context, from trust.GatewayID, _ peerapi.Request, _ *peerapi.Response) error {
	if !s.isOwnIssuer(from) {
		s.report.Count("api.refused")
		return errors.New("only an issuer of this gateway may ask it to renew")
	}
	if s.Issuer() != nil { // an issuer signs its own certificate, so it needs the change in its own ledger
		s.pullLedgers(ctx)
		return s.renew(ctx)
	}
	return s.renewAt(ctx, from)
}
