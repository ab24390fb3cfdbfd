package overlay

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// renewPause is the least time between two renewals for age. A gateway whose clock
// is ahead finds every certificate old.
const renewPause = 12 * time.Hour

// renewBurst is how many certificates a member gets at once, each of which costs a signature and
// a write to disk: one for each prefix that can be granted.
const renewBurst = 64

// renewIfDue replaces the own certificate when half of its life is over, or no
// sequence number is left under it: from the own issuing key, or from any issuer.
func (co *courier) renewIfDue(ctx context.Context) {
	co.judging.Lock()
	defer co.judging.Unlock()
	c := co.self.certificate()
	exhausted := co.exhausted() || co.outdated()
	now := co.self.now()
	if co.self.clock.issuer && early(c, now) {
		exhausted = true // it was made here while the clock was ahead
	}
	old := !now.Before(c.NotBefore.Add(c.NotAfter.Sub(c.NotBefore) / 2))
	if !exhausted && (!old || time.Since(co.last) < min(renewPause, c.NotAfter.Sub(c.NotBefore)/4)) {
		co.warn("renew", "") // it may have been renewed for another reason
		return
	}
	if err := co.renew(ctx); err != nil {
		if now.After(c.NotAfter) { // so may those of all issuers seem, and then none is asked
			err = fmt.Errorf("%w; it is over by the clock here, which says %s", err, now.UTC().Format(time.DateTime))
		}
		co.warn("renew", fmt.Sprintf("certificate ends %s and could not be renewed yet: %v", c.NotAfter.Format(time.DateTime), err))
		return
	}
	co.last = time.Now()
	co.warn("renew", "")
}

// outdated reports whether the own certificate stands on a replaced authority. That of an issuer
// must be of its own key besides: it is known as one by that.
func (co *courier) outdated() bool {
	d, issuer := co.self.current.Load().Delegation, co.issuer()
	return d.Epoch < co.self.root.Epoch() || issuer != nil && d.Key != issuer.delegation.Key
}

func (co *courier) renew(ctx context.Context) error {
	if issuer := co.issuer(); issuer != nil {
		chain, err := issuer.renew(*co.self.current.Load(), co.self.now())
		if err != nil {
			return err
		}
		return co.take(co.self.id, chain.Delegation.Raw(), chain.Certificate.Raw())
	}
	return co.atAnIssuer(func(id GatewayID) error { return co.renewAt(ctx, id) })
}

// atAnIssuer tries the other issuers until one does it, those that answer probes first.
func (co *courier) atAnIssuer(ask func(GatewayID) error) error {
	var ids []GatewayID
	for _, r := range co.registry.issuers() {
		if r.ID != co.self.id && co.answers(r.ID) {
			ids = slices.Insert(ids, 0, r.ID)
		} else if r.ID != co.self.id {
			ids = append(ids, r.ID)
		}
	}
	if id, err := co.issuedBy(); err == nil && !slices.Contains(ids, id) && co.certifies(id) {
		ids = append(ids, id)
	}
	failed := errors.New("no other issuer is known")
	for i, id := range ids {
		err := ask(id)
		if err != nil && !co.answers(id) {
			err = fmt.Errorf("it does not answer: %w", err)
		}
		switch {
		case err == nil:
			return nil
		case i == 0:
			failed = fmt.Errorf("issuer %s: %w", co.registry.nameOf(id), err)
		default:
			failed = fmt.Errorf("%w; issuer %s: %w", failed, co.registry.nameOf(id), err)
		}
	}
	return failed
}

// certifies reports whether a gateway is an issuer of this one. The founder may be of a
// version whose record does not say so.
func (co *courier) certifies(id GatewayID) bool {
	if r, ok := co.registry.book.Get(id); ok && co.registry.issues(r) {
		return true
	}
	redeemer, err := co.issuedBy()
	return err == nil && id == redeemer && co.self.root.Epoch() == 0
}

func (co *courier) renewAt(ctx context.Context, issuer GatewayID) error {
	chain, err := co.fetch(ctx, issuer, apiRequest{Op: opRenew})
	if err != nil {
		return err
	}
	return co.take(issuer, chain.Delegation.Raw(), chain.Certificate.Raw())
}

// fetch asks for a chain, and verifies nothing.
func (co *courier) fetch(ctx context.Context, issuer GatewayID, req apiRequest) (trust.Chain, error) {
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	resp, err := co.api.ask(ctx, issuer, req)
	delegation, badDelegation := base64.StdEncoding.DecodeString(resp.Delegation)
	certificate, badCertificate := base64.StdEncoding.DecodeString(resp.Certificate)
	if err := errors.Join(err, badDelegation, badCertificate); err != nil {
		return trust.Chain{}, err
	}
	return trust.DecodeChain(delegation, certificate)
}

// take puts a renewed certificate into force.
func (co *courier) take(from GatewayID, delegation, certificate []byte) error {
	before := co.self.granted()
	if err := co.self.adopt(delegation, certificate); err != nil {
		return err
	}
	co.log.Info("certificate renewed", "generation", co.self.certificate().Generation)
	c := co.self.certificate()
	co.decided(EventCertified, c.Gateway, c.Site, "renewed by %s until %s", co.registry.nameOf(from), c.NotAfter.UTC().Format(time.RFC3339))
	return co.renewed(before)
}

// renewEarly replaces a certificate that this gateway made for itself while its
// clock was ahead. Others would not believe it before that time has come.
func (co *courier) renewEarly() error {
	now, issuer := co.self.now(), co.issuer()
	if !co.self.clock.issuer || issuer == nil || !early(co.self.certificate(), now) {
		return nil
	}
	chain, err := issuer.renew(*co.self.current.Load(), now)
	if err != nil {
		return fmt.Errorf("own certificate: %w", err)
	}
	return co.self.adopt(chain.Delegation.Raw(), chain.Certificate.Raw())
}

// issuedBy is the gateway that certified this one: the one whose own certificate
// is of the same delegation and that redeemed the ticket.
func (co *courier) issuedBy() (GatewayID, error) {
	var id trust.IdentityKey
	b, err := co.self.store.Load(fileRedeemer)
	if errors.Is(err, fs.ErrNotExist) {
		return GatewayID{}, errors.New("the gateway that issued it is not known")
	}
	if err != nil {
		return GatewayID{}, err
	}
	if len(b) != ed25519.PublicKeySize {
		return GatewayID{}, fmt.Errorf("%s: %w", fileRedeemer, ErrStateCorrupt)
	}
	copy(id[:], b)
	return trust.IDOf(co.self.mesh, id), nil
}

// answerRenewal gives a gateway that was certified here its next certificate.
func (co *courier) answerRenewal(_ context.Context, id GatewayID, req apiRequest, resp *apiResponse) error {
	issuer := co.issuer()
	if issuer == nil {
		return ErrNotIssuer
	}
	r, ok := co.registry.book.Get(id)
	if !ok || !co.registry.kin(r) || co.registry.revocations.Revoked(r.Chain) {
		return ErrUnknownGateway
	}
	limit, _ := co.renewals.LoadOrStore(r.Chain.Certificate.Gateway, rate.NewLimiter(rate.Every(time.Minute), renewBurst))
	if !limit.(*rate.Limiter).Allow() {
		co.count("api.limited")
		return errors.New("too many renewals; there is one more each minute")
	}
	identity, kind := r.Chain.Certificate.Identity, EventCertified
	if n := len(identity); req.Op == opRotate {
		if len(req.Object) < n || !ed25519.Verify(req.Object[:n], trust.RotationProof(co.self.mesh, identity), req.Object[n:]) {
			co.count("api.refused")
			co.refused(r.Chain.Certificate.Gateway, "it asked for a key that it does not have")
			return trust.ErrSignature
		}
		identity, kind = trust.IdentityKey(req.Object), EventRotated
		defer co.noted()
	}
	chain, err := issuer.renewAs(r.Chain, identity, co.self.now())
	if err != nil {
		co.refused(r.Chain.Certificate.Gateway, "no renewal: %v", err)
		return err
	}
	c := chain.Certificate
	co.decided(kind, c.Gateway, c.Site, "renewed here until %s", c.NotAfter.UTC().Format(time.RFC3339))
	resp.Delegation = base64.StdEncoding.EncodeToString(chain.Delegation.Raw())
	resp.Certificate = base64.StdEncoding.EncodeToString(chain.Certificate.Raw())
	return nil
}

// answerWidened fetches the certificate that the issuer has. Whatever others
// say about it is not looked at.
func (co *courier) answerWidened(ctx context.Context, from GatewayID, _ apiRequest, _ *apiResponse) error {
	if !co.certifies(from) {
		co.count("api.refused")
		return errNotItsIssuer
	}
	if co.issuer() != nil {
		co.consult(ctx)
		return co.renew(ctx)
	}
	return co.renewAt(ctx, from)
}

var errNotItsIssuer = errors.New("only the gateway that issued the certificate says so")
