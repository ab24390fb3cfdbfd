package overlay

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// WidenRequest says by what the grant of a member grows.
type WidenRequest struct {
	// Gateway is the name of the member. Required.
	Gateway string
	// Site guards against mistakes: if it is not empty, the member must be of
	// that site.
	Site string
	// Prefixes are what it may announce besides what it may already. One that
	// covers prefixes that it has takes their place. At least one.
	Prefixes []netip.Prefix
}

// Widened is what became of a WidenRequest.
type Widened struct {
	Gateway string
	Site    string
	// Prefixes are all that the member may announce from now on.
	Prefixes []netip.Prefix
	// Added are those that it might not announce before; none if the request
	// changed nothing.
	Added []netip.Prefix
	// Pending says why the member does not have its new certificate yet; nil if
	// it has it. It gets it when it is back, or renews.
	Pending error
}

// WidenGrant does the same from the state of a gateway that is not running. If
// it is itself the member, it has the new certificate when WidenGrant returns.
// Errors as Mesh.WidenGrant, and ErrStateInUse if it is running after all.
func WidenGrant(store Store, req WidenRequest) (_ Widened, err error) {
	unlock, err := store.Lock()
	if err != nil {
		return Widened{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	s, err := loadSelf(store, time.Now)
	if err != nil {
		return Widened{}, err
	}
	i, err := loadIssuer(store, s.root)
	if err != nil {
		return Widened{}, err
	}
	if i == nil {
		return Widened{}, ErrNotIssuer
	}
	now := s.now()
	out, identity, err := i.widen(req, now)
	if err != nil {
		return Widened{}, err
	}
	if identity != s.certificate().Identity {
		out.Pending = errNotRunning
		return out, nil
	}
	if len(without(out.Prefixes, s.granted())) == 0 {
		return out, nil
	}
	chain, err := i.renew(*s.current.Load(), now)
	if err != nil {
		return out, err
	}
	return out, s.adopt(chain.Delegation.Raw(), chain.Certificate.Raw())
}

var errNotRunning = errors.New("this gateway does not run; the member is told when it does")

// widen notes a wider grant in the ledger, from which the next certificate of
// that gateway is made.
func (i *issuer) widen(req WidenRequest, now time.Time) (Widened, trust.IdentityKey, error) {
	var nobody trust.IdentityKey
	if len(req.Prefixes) == 0 {
		return Widened{}, nobody, errors.New("widen grant: want at least one prefix")
	}
	for _, p := range req.Prefixes {
		if err := trust.CheckGrant(p, trust.OverlayBlock(i.root.ID())); err != nil {
			return Widened{}, nobody, err
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	g := i.memberLocked(req.Gateway)
	if g == nil {
		return Widened{}, nobody, fmt.Errorf("no gateway %q was certified here: %w", req.Gateway, ErrUnknownGateway)
	}
	if req.Site != "" && req.Site != g.Site {
		return Widened{}, nobody, fmt.Errorf("gateway %s is of site %s, not of site %s", req.Gateway, g.Site, req.Site)
	}
	identity := trust.IdentityKey(g.Identity)
	out := Widened{Gateway: req.Gateway, Site: g.Site, Added: without(normal(req.Prefixes), g.Prefixes)}
	if err := i.overlap(g.Site, out.Added, now); err != nil {
		return Widened{}, nobody, err
	}
	out.Prefixes = normal(slices.Concat(g.Prefixes, out.Added))
	if n := len(out.Prefixes); n > trust.MaxGrants {
		return Widened{}, nobody, fmt.Errorf("gateway %s would have %d prefixes, want at most %d", req.Gateway, n, trust.MaxGrants)
	}
	if len(out.Added) == 0 {
		return out, identity, nil
	}
	// What no certificate can say must not be in the ledger.
	if _, err := i.signLocked(certifyRequest{
		gateway: req.Gateway, site: g.Site, prefixes: out.Prefixes, identity: identity, relay: g.Relay,
	}, g.Generation+1, now); err != nil {
		return Widened{}, nobody, err
	}
	before, known := i.ledger.Gateways[req.Gateway]
	wider := *g
	wider.Prefixes = out.Prefixes
	wider.turn(out.Added, false)
	i.ledger.Gateways[req.Gateway] = &wider
	if err := i.ledger.save(i.store); err != nil {
		delete(i.ledger.Gateways, req.Gateway)
		if known {
			i.ledger.Gateways[req.Gateway] = before
		}
		return Widened{}, nobody, err
	}
	return out, identity, nil
}

// narrow notes in the ledger that a member gives prefixes up.
func (i *issuer) narrow(gateway string, prefixes []netip.Prefix) (Widened, trust.IdentityKey, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	g := i.memberLocked(gateway)
	if g == nil {
		return Widened{}, trust.IdentityKey{}, fmt.Errorf("no gateway %q was certified here: %w", gateway, ErrUnknownGateway)
	}
	for _, p := range prefixes {
		if !slices.Contains(g.Prefixes, p) {
			return Widened{}, trust.IdentityKey{}, fmt.Errorf("gateway %s has no grant %v: want one of %v", gateway, p, g.Prefixes)
		}
	}
	less := *g
	less.turn(prefixes, true)
	less.Prefixes = less.with(nil)
	err := i.changeLocked(func(l *ledger) { l.Gateways[gateway] = &less })
	return Widened{Gateway: gateway, Site: g.Site, Prefixes: less.Prefixes}, trust.IdentityKey(g.Identity), err
}
