package ca

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// certifyRequest says what a certificate is for.
type certifyRequest struct {
	gateway, site string
	prefixes      []netip.Prefix
	identity      trust.IdentityKey
	origin        trust.IdentityKey // the identity with which the gateway joined; zero means identity
	relay         bool
	ticket        [16]byte // zero means none
}

// Renew signs the next certificate for the holder of a chain. Name, site and permissions stay; the grants follow
// the changes in the ledger.
func (i *Issuer) Renew(chain trust.Chain, now time.Time) (trust.Chain, error) {
	return i.RenewAs(chain, chain.Certificate.Identity, now)
}

// RenewAs is Renew for the identity key that the gateway has from now on.
func (i *Issuer) RenewAs(chain trust.Chain, identity trust.IdentityKey, now time.Time) (trust.Chain, error) {
	c, origin := chain.Certificate, chain.Certificate.Origin
	if identity != c.Identity {
		origin = cmp.Or(origin, c.Identity)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.renewsLocked(chain) {
		return trust.Chain{}, errors.New("certificate was issued by another key")
	}
	g := i.ledger.Gateways[c.Gateway]
	if g != nil && !g.is(c.Identity) && !g.is(identity) {
		return trust.Chain{}, fmt.Errorf("gateway %s was enrolled again with another identity", c.Gateway)
	}
	prefixes := c.Prefixes()
	if g != nil {
		prefixes = g.grantsWith(prefixes)
	}
	return i.certifyLocked(certifyRequest{
		gateway: c.Gateway, site: c.Site, prefixes: prefixes, identity: identity, origin: origin,
		relay: c.Permissions&trust.MayRelay != 0, ticket: c.Ticket,
	}, now, nil)
}

// certifyLocked signs a certificate of the next generation and marks the ticket, if any, as redeemed. The ledger is
// on disk before the certificate is returned.
func (i *Issuer) certifyLocked(req certifyRequest, now time.Time, ticket *ledgerTicket) (trust.Chain, error) {
	if i.IsRevoked(req.identity) || i.IsRevoked(req.origin) {
		return trust.Chain{}, errors.New("these keys were removed from the mesh; join with an empty state directory")
	}
	generation := i.ledger.Removed[req.gateway] + 1
	if g := i.ledger.Gateways[req.gateway]; g != nil {
		generation = max(generation, g.Generation+1)
	}
	for _, r := range i.records() {
		if c := r.Chain.Certificate; c.Gateway == req.gateway && (i.sharesLedger(r.Chain.Delegation) || c.Identity == req.identity && i.renewsLocked(r.Chain)) {
			generation = max(generation, c.Generation+1)
		}
	}
	chain, err := i.signLocked(req, generation, now)
	if err != nil {
		return trust.Chain{}, err
	}
	next := entryOf(chain.Certificate)
	if g := i.ledger.Gateways[req.gateway]; g.is(req.identity) || g.joinedAs(req.origin) {
		next.Issuer, next.Toggles, next.Until = g.Issuer, g.Toggles, state.Latest(g.Until, next.Until)
	}
	i.ledger.Gateways[req.gateway] = next
	if ticket != nil {
		ticket.Identity, ticket.Redeemed, ticket.Certificate = req.identity[:], now, chain.Certificate.Raw()
	}
	return chain, i.ledger.save(i.cfg.Store)
}

// signLocked signs a certificate. It allocates the numbers of its grants but stores nothing.
func (i *Issuer) signLocked(req certifyRequest, generation uint64, now time.Time) (trust.Chain, error) {
	lifetime := cmp.Or(i.cfg.Lifetime, CertificateLifetime)
	begin := state.Latest(now.Add(-lifetime/(CertificateLifetime/Backdate)), i.delegation.NotBefore)
	c := trust.Certificate{
		Gateway:    req.gateway,
		Site:       req.site,
		Identity:   req.identity,
		Generation: generation,
		NotBefore:  begin.Truncate(time.Second),
		NotAfter:   now.Add(lifetime).Truncate(time.Second),
		Ticket:     req.ticket,
		Origin:     req.origin,
	}
	if c.NotAfter.After(i.delegation.NotAfter) {
		c.NotAfter = i.delegation.NotAfter
	}
	if req.relay {
		c.Permissions |= trust.MayRelay
	}
	if _, err := rand.Read(c.Serial[:]); err != nil {
		return trust.Chain{}, err
	}
	for _, r := range i.records() { // another issuer may have numbered the grants, or the ledger may have lost them
		if r.Chain.Certificate.Site == req.site && i.sharesLedger(r.Chain.Delegation) {
			i.ledger.learnGrants(r.Chain.Certificate)
		}
	}
	// A grant number is the time followed by a part of the key. So the earlier of two partitioned issuers wins,
	// and a ledger that was reset repeats no number.
	i.ledger.NextGrant = max(i.ledger.NextGrant, uint64(now.Unix())<<24|uint64(i.delegation.Key[0])<<16|uint64(i.delegation.Key[1])<<8)
	for _, g := range i.ledger.grantNumbers(req.site, cidr.Sorted(req.prefixes)) {
		c.Grants = append(c.Grants, trust.Grant(g))
	}
	signed, err := c.Sign(i.cfg.Root.ID(), i.delegation, i.key)
	if err != nil {
		return trust.Chain{}, err
	}
	chain := trust.Chain{Delegation: i.delegation, Certificate: signed}
	return chain, i.cfg.Root.VerifyChain(chain, now)
}

// sharesLedger reports whether d delegates to this issuer or to another of the same organisation and root CA epoch.
func (i *Issuer) sharesLedger(d *trust.Delegation) bool {
	return d.Kin(i.delegation) && d.Epoch == i.delegation.Epoch && i.cfg.Root.VerifyDelegation(d) == nil
}

// Renews reports whether this issuer accepts a chain for renewal. A replaced key may have been stolen, so a
// certificate that it signed counts only if the recovery carried that very certificate over.
func (i *Issuer) Renews(chain trust.Chain) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.renewsLocked(chain)
}

func (i *Issuer) renewsLocked(chain trust.Chain) bool {
	return i.sharesLedger(chain.Delegation) || chain.Delegation.Kin(i.delegation) && i.ledger.Carried[chainKey(chain)]
}

// CarriedOver reports whether the last recovery kept a certificate of the replaced root CA.
func (i *Issuer) CarriedOver(chain trust.Chain) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ledger.Carried[chainKey(chain)]
}

// NotYetValid reports whether peers, with their clock skew, may find that a certificate is not valid yet.
func NotYetValid(c *trust.Certificate, now time.Time) bool {
	return now.Before(c.NotBefore.Add(-trust.Tolerance / 2))
}
