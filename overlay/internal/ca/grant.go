package ca

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// WidenRequest is overlay.WidenRequest.
type WidenRequest struct {
	Gateway  string
	Site     string
	Prefixes []netip.Prefix
}

// GrantChange is overlay.Widened.
type GrantChange struct {
	Gateway  string
	Site     string
	Prefixes []netip.Prefix
	Added    []netip.Prefix
	Pending  error
}

var errNotRunning = errors.New("this gateway does not run; the member is told when it does")

// WidenOffline is Issuer.Widen for the store of a gateway that is not running. If that gateway is the member, it
// also gets its new certificate.
func WidenOffline(store state.Store, req WidenRequest) (GrantChange, error) {
	return offline(store, func(self *state.Identity, i *Issuer) (GrantChange, error) {
		now := self.Now()
		out, identity, err := i.Widen(req, now)
		if err != nil {
			return GrantChange{}, err
		}
		if identity != self.Certificate().Identity {
			out.Pending = errNotRunning
			return out, nil
		}
		if len(cidr.Without(out.Prefixes, self.Granted())) == 0 {
			return out, nil
		}
		chain, err := i.Renew(self.Chain(), now)
		if err != nil {
			return out, err
		}
		return out, self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw())
	})
}

// Widen adds prefixes to a member's entry in the ledger, from which its next certificate is made. It also returns
// the member's identity.
func (i *Issuer) Widen(req WidenRequest, now time.Time) (GrantChange, trust.IdentityKey, error) {
	var none trust.IdentityKey
	if len(req.Prefixes) == 0 {
		return GrantChange{}, none, errors.New("widen grant: want at least one prefix")
	}
	for _, p := range req.Prefixes {
		if err := trust.CheckGrant(p, trust.OverlayBlock(i.cfg.Root.ID())); err != nil {
			return GrantChange{}, none, err
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	g, err := i.memberLocked(req.Gateway)
	if err != nil {
		return GrantChange{}, none, err
	}
	if req.Site != "" && req.Site != g.Site {
		return GrantChange{}, none, fmt.Errorf("gateway %s is of site %s, not of site %s", req.Gateway, g.Site, req.Site)
	}
	identity := trust.IdentityKey(g.Identity)
	out := GrantChange{Gateway: req.Gateway, Site: g.Site, Added: cidr.Without(cidr.Normalize(req.Prefixes), g.Prefixes)}
	if err := i.checkFreeLocked(g.Site, out.Added, now); err != nil {
		return GrantChange{}, none, err
	}
	out.Prefixes = cidr.Normalize(slices.Concat(g.Prefixes, out.Added))
	if n := len(out.Prefixes); n > trust.MaxGrants {
		return GrantChange{}, none, fmt.Errorf("gateway %s would have %d prefixes, want at most %d", req.Gateway, n, trust.MaxGrants)
	}
	if len(out.Added) == 0 {
		return out, identity, nil
	}
	// A dry run: the ledger must not hold grants that cannot be signed.
	if _, err := i.signLocked(certifyRequest{
		gateway: req.Gateway, site: g.Site, prefixes: out.Prefixes, identity: identity, relay: g.Relay,
	}, g.Generation+1, now); err != nil {
		return GrantChange{}, none, err
	}
	wider := *g
	wider.Prefixes = out.Prefixes
	wider.setWithdrawn(out.Added, false)
	if err := i.ledger.update(i.cfg.Store, func(l *ledger) { l.Gateways[req.Gateway] = &wider }); err != nil {
		return GrantChange{}, none, err
	}
	return out, identity, nil
}

// Narrow is the opposite of Widen: it withdraws whole grants.
func (i *Issuer) Narrow(gateway string, prefixes []netip.Prefix) (GrantChange, trust.IdentityKey, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	g, err := i.memberLocked(gateway)
	if err != nil {
		return GrantChange{}, trust.IdentityKey{}, err
	}
	for _, p := range prefixes {
		if !slices.Contains(g.Prefixes, p) {
			return GrantChange{}, trust.IdentityKey{}, fmt.Errorf("gateway %s has no grant %v: want one of %v", gateway, p, g.Prefixes)
		}
	}
	less := *g
	less.setWithdrawn(prefixes, true)
	less.Prefixes = less.grantsWith(nil)
	err = i.ledger.update(i.cfg.Store, func(l *ledger) { l.Gateways[gateway] = &less })
	return GrantChange{Gateway: gateway, Site: g.Site, Prefixes: less.Prefixes}, trust.IdentityKey(g.Identity), err
}

// NextGrants returns what the next certificate after c would grant.
func (i *Issuer) NextGrants(c *trust.Certificate) []netip.Prefix {
	i.mu.Lock()
	defer i.mu.Unlock()
	g := i.ledger.Gateways[c.Gateway]
	if !g.is(c.Identity) {
		return c.Prefixes()
	}
	return g.grantsWith(c.Prefixes())
}

// memberLocked returns what was last certified for a name, with all grants of its certificate. The gateway's record
// supplies what a ledger lacks after a restore or a reset.
func (i *Issuer) memberLocked(name string) (*ledgerGateway, error) {
	g := i.ledger.Gateways[name]
	for _, r := range i.records() {
		c := r.Chain.Certificate
		if c.Gateway != name || !i.renewsLocked(r.Chain) {
			continue
		}
		if g == nil {
			g = entryOf(c)
		}
		if g.is(c.Identity) {
			more := *g
			more.Prefixes = cidr.Normalize(g.grantsWith(c.Prefixes()))
			g = &more
		}
	}
	if g == nil {
		return nil, fmt.Errorf("no gateway %q was certified here: %w", name, peers.ErrUnknownGateway)
	}
	return g, nil
}
