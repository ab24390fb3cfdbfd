package overlay

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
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
// sequence number is left under it: from the own issuing key, or from the
// gateway that issued it.
func (co *courier) renewIfDue(ctx context.Context) {
	c := co.self.certificate()
	exhausted := co.exhausted()
	now := co.self.now()
	if co.self.clock.issuer && early(c, now) {
		exhausted = true // it was made here while the clock was ahead
	}
	old := !now.Before(c.NotBefore.Add(c.NotAfter.Sub(c.NotBefore) / 2))
	if !exhausted && (!old || time.Since(co.last) < renewPause) {
		co.warn("renew", "") // it may have been renewed for another reason
		return
	}
	if err := co.renew(ctx); err != nil {
		co.warn("renew", fmt.Sprintf("certificate ends %s and could not be renewed yet: %v", c.NotAfter.Format(time.DateTime), err))
		return
	}
	co.last = time.Now()
	co.warn("renew", "")
}

func (co *courier) renew(ctx context.Context) error {
	var delegation, certificate []byte
	if co.issuer != nil {
		chain, err := co.issuer.renew(*co.self.current.Load(), co.self.now())
		if err != nil {
			return err
		}
		delegation, certificate = chain.Delegation.Raw(), chain.Certificate.Raw()
	} else {
		issuer, err := co.issuedBy()
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, apiTimeout)
		defer cancel()
		resp, err := co.api.ask(ctx, issuer, apiRequest{Op: opRenew})
		if err != nil {
			return err
		}
		if delegation, err = base64.StdEncoding.DecodeString(resp.Delegation); err != nil {
			return err
		}
		if certificate, err = base64.StdEncoding.DecodeString(resp.Certificate); err != nil {
			return err
		}
	}
	before := co.self.granted()
	if err := co.self.adopt(delegation, certificate); err != nil {
		return err
	}
	co.log.Info("certificate renewed", "generation", co.self.certificate().Generation)
	return co.renewed(before)
}

// renewEarly replaces a certificate that this gateway made for itself while its
// clock was ahead. Others would not believe it before that time has come.
func (co *courier) renewEarly() error {
	now := co.self.now()
	if !co.self.clock.issuer || co.issuer == nil || !early(co.self.certificate(), now) {
		return nil
	}
	chain, err := co.issuer.renew(*co.self.current.Load(), now)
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
func (co *courier) answerRenewal(_ context.Context, id GatewayID, _ apiRequest, resp *apiResponse) error {
	if co.issuer == nil {
		return ErrNotIssuer
	}
	r, ok := co.registry.book.Get(id)
	if !ok || co.registry.revocations.Revoked(r.Chain) {
		return ErrUnknownGateway
	}
	limit, _ := co.renewals.LoadOrStore(id, rate.NewLimiter(rate.Every(time.Minute), renewBurst))
	if !limit.(*rate.Limiter).Allow() {
		co.count("api.limited")
		return errors.New("too many renewals; there is one more each minute")
	}
	chain, err := co.issuer.renew(r.Chain, co.self.now())
	if err != nil {
		return err
	}
	resp.Delegation = base64.StdEncoding.EncodeToString(chain.Delegation.Raw())
	resp.Certificate = base64.StdEncoding.EncodeToString(chain.Certificate.Raw())
	return nil
}

// answerWidened fetches the certificate that the issuer has. Whatever others
// say about it is not looked at.
func (co *courier) answerWidened(ctx context.Context, from GatewayID, _ apiRequest, _ *apiResponse) error {
	issuer, err := co.issuedBy()
	if err != nil || from != issuer {
		co.count("api.refused")
		return errNotItsIssuer
	}
	return co.renew(ctx)
}

var errNotItsIssuer = errors.New("only the gateway that issued the certificate says so")
