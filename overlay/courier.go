package overlay

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// Operations of the peer API.
const (
	// opRenew asks an issuer for the next certificate.
	opRenew = "renew"
	// opRotate asks for it with another identity: that key, and its signature.
	opRotate = "rotate"
	// opWidened says to a gateway that its issuer has a better certificate for it.
	// There is nothing else in it: the gateway fetches the certificate itself.
	opWidened = "widened"
)

// courier sees to it that certificates get from the gateways that issue them to those
// that they are for: to newcomers, to this gateway before its own ends, and to members
// whose grant became wider. It asks the registry, and others through the peer API.
type courier struct {
	*board
	self     *self
	registry *registry
	issuing  atomic.Pointer[issuer] // nil without an issuing key
	api      *peerAPI

	noted     func()                                                               // fellow issuers should look at the ledger
	consult   func(context.Context)                                                // takes in what fellow issuers have given away
	answers   func(GatewayID) bool                                                 // whether a gateway is there
	exhausted func() bool                                                          // no sequence number is left under the own certificate
	renewed   func(before []netip.Prefix) error                                    // the own certificate is another, and granted this before
	path      func(GatewayID) (via.Way, bool)                                      // where a gateway is reached
	pass      func(ctx context.Context, to via.Way, sealed []byte) ([]byte, error) // hands an enrolment request on

	renewals sync.Map // a *rate.Limiter for each name that has asked: new keys get no new one

	judging sync.Mutex // held by renewIfDue
	last    time.Time  // when renewIfDue last did, of that alone
}

// issuer is nil without an issuing key, or with one whose authority was replaced.
func (co *courier) issuer() *issuer {
	if i := co.issuing.Load(); i != nil && i.delegation.Epoch == i.root.Epoch() {
		return i
	}
	return nil
}

func sameGround(a, b []netip.Prefix) bool { return slices.Equal(normal(a), normal(b)) }

// enrol answers a sealed enrolment request, or passes it on to its redeemer.
func (co *courier) enrol(ctx context.Context, sealed []byte, _ via.Way) ([]byte, error) {
	redeemer, err := trust.Redeemer(sealed)
	if err != nil {
		co.count("enrol.format")
		return nil, err
	}
	if redeemer == co.self.id {
		issuer := co.issuer()
		if issuer == nil {
			co.count("enrol.no-issuer")
			return nil, ErrNotIssuer
		}
		co.count("enrol.judged")
		return issuer.redeem(sealed, co.self, co.self.now())
	}
	// One hop, unread: the redeemer takes it only from whom it is for.
	to, ok := co.path(redeemer)
	if !ok {
		co.count("enrol.no-path")
		return nil, ErrNoPath
	}
	co.count("enrol.forwarded")
	return co.pass(ctx, to, sealed)
}

func (co *courier) widenGrant(ctx context.Context, req WidenRequest) (Widened, error) {
	issuer := co.issuer()
	if issuer == nil {
		return Widened{}, ErrNotIssuer
	}
	for _, r := range co.registry.book.All() {
		if r.Chain.Certificate.Gateway == req.Gateway && co.registry.kin(r) && co.registry.revocations.Revoked(r.Chain) {
			return Widened{}, fmt.Errorf("gateway %s: its certificate was withdrawn: %w", req.Gateway, ErrUnknownGateway)
		}
	}
	out, identity, err := issuer.widen(req, co.self.now())
	if err != nil {
		return Widened{}, err
	}
	if len(out.Added) > 0 {
		co.log.Info("grant widened", "peer", out.Gateway, "site", out.Site, "routes", out.Added)
		co.decided(EventCertified, out.Gateway, out.Site, "granted %v", out.Added)
	}
	out.Pending = co.deliver(ctx, trust.IDOf(co.self.mesh, identity), out.Prefixes)
	return out, nil
}

// remind tells members that are there of better certificates that they have not
// fetched: wider ones, because they were away or the message was lost, and ones
// that have begun, because the clock here was ahead when theirs was made.
func (co *courier) remind(ctx context.Context) {
	issuer := co.issuer()
	if issuer == nil {
		return
	}
	for _, r := range co.registry.book.All() {
		if ctx.Err() != nil {
			return
		}
		held, c := issuer.heldBy(r), r.Chain.Certificate
		if !co.answers(r.ID) && r.ID != co.self.id || co.registry.revocations.Revoked(r.Chain) {
			continue
		}
		var err error
		switch {
		case !sameGround(held, grantsOf(c)):
			err = co.deliver(ctx, r.ID, held)
		case r.ID != co.self.id && early(c, co.self.now()):
			err = co.callIn(ctx, r.ID)
		}
		if err != nil {
			co.log.Debug("better certificate not delivered", "peer", c.Gateway, "err", err)
		}
	}
}

// deliver sees to it that a gateway has a certificate with these prefixes. The
// error says why it does not have it yet.
func (co *courier) deliver(ctx context.Context, id GatewayID, prefixes []netip.Prefix) error {
	if id == co.self.id {
		if sameGround(prefixes, co.self.granted()) {
			return nil
		}
		return co.renew(ctx)
	}
	r, ok := co.registry.book.Get(id)
	if !ok {
		return fmt.Errorf("nothing was heard of it: %w", ErrNoPath)
	}
	if sameGround(prefixes, grantsOf(r.Chain.Certificate)) {
		return nil
	}
	return co.callIn(ctx, id)
}

// callIn lets a gateway that was certified here fetch its next certificate.
func (co *courier) callIn(ctx context.Context, id GatewayID) error {
	ctx, cancel := context.WithTimeout(ctx, 2*apiTimeout) // it asks back before it answers
	defer cancel()
	_, err := co.api.ask(ctx, id, apiRequest{Op: opWidened})
	return err
}
