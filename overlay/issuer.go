package overlay

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Lifetime and clock tolerance of certificates.
const (
	// certificateLifetime is that of a gateway certificate; gateways renew at half
	// of it. It bounds how long a gateway that was revoked on the other side of a
	// partition is still believed on this one.
	certificateLifetime = MaxCertificateLifetime
	// certificateLead is how long before its making a certificate begins. An
	// issuer whose clock is ahead by less, as one that takes local time for UTC,
	// makes certificates that are believed at once.
	certificateLead = 24 * time.Hour
)

// issuer is the issuing side of a gateway that holds an issuing key.
type issuer struct {
	store      Store
	root       *trust.Root
	key        ed25519.PrivateKey
	delegation *trust.Delegation
	records    func() []*record.Record // what the mesh knows; nil: nothing
	revoked    func(trust.Chain) bool  // nil: nothing is
	redeemed   func(gateway, site string)
	refused    func(why string) // the holder of a ticket; may be nil
	lifetime   time.Duration    // of certificates; zero: certificateLifetime

	*ledgerHold
}

// ledgerHold passes from one issuing key of a gateway to the next.
type ledgerHold struct {
	mu     sync.Mutex // guards ledger
	ledger *ledger
}

// loadIssuer returns the issuing side of the gateway in the store, or nil
// if it has none.
func loadIssuer(store Store, root *trust.Root) (*issuer, error) {
	key, err := loadSigningKey(store, fileIssuer)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // most gateways are no issuers
	}
	if err != nil {
		return nil, err
	}
	raw, err := store.Load(fileIssuing)
	if err != nil {
		return nil, err
	}
	delegation, err := trust.DecodeDelegation(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", fileIssuing, err, ErrStateCorrupt)
	}
	if err := root.VerifyDelegation(delegation); err != nil {
		return nil, fmt.Errorf("%s: %w", fileIssuing, err)
	}
	if delegation.Epoch < root.Epoch() {
		return nil, nil //nolint:nilnil // its authority was replaced
	}
	l, err := loadLedger(store)
	if err != nil {
		return nil, err
	}
	root.Issue(delegation)
	return &issuer{store: store, root: root, key: key, delegation: delegation, ledgerHold: &ledgerHold{ledger: l}}, nil
}

// known returns the records that the mesh has.
func (i *issuer) known() []*record.Record {
	if i.records == nil {
		return nil
	}
	return i.records()
}

// standing are those of them that were not revoked.
func (i *issuer) standing() []*record.Record {
	return slices.DeleteFunc(slices.Clone(i.known()), func(r *record.Record) bool { return i.revoked != nil && i.revoked(r.Chain) })
}

// isRevoked reports whether no certificate from here would count for an identity.
func (i *issuer) isRevoked(identity trust.IdentityKey) bool {
	return i.revoked != nil && identity != trust.IdentityKey{} && i.revoked(trust.Chain{Delegation: i.delegation, Certificate: &trust.Certificate{Identity: identity}})
}

// overlap refuses what another site holds, by the ledger or by a stored record.
func (i *issuer) overlap(site string, prefixes []netip.Prefix, now time.Time) error {
	if err := boundsOf(i.delegation).holds(site, prefixes); err != nil {
		return err
	}
	for _, o := range (delegator{i}).othersLocked(nil, now) {
		if err := o.spares(site, prefixes); err != nil {
			return err
		}
	}
	if e := i.ledger.overlap(site, prefixes, now); e != nil {
		return e
	}
	for _, r := range i.standing() {
		c := r.Chain.Certificate
		if c.Site == site || !r.ValidAt(now) {
			continue
		}
		var held []netip.Prefix
		for _, g := range c.Grants {
			held = append(held, g.Prefix)
		}
		if e := overlapOf(c.Site, held, prefixes); e != nil {
			return e
		}
	}
	return nil
}

// certifyRequest says what a certificate is for.
type certifyRequest struct {
	gateway, site string
	prefixes      []netip.Prefix
	identity      trust.IdentityKey
	origin        trust.IdentityKey // zero: identity
	relay         bool
	ticket        [16]byte // zero: none
}

func (i *issuer) certify(req certifyRequest, now time.Time) (trust.Chain, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.certifyLocked(req, now, func(*trust.Certificate) {})
}

// certifyLocked signs a certificate of the next generation. The ledger, with
// what note adds to it, is on disk before the certificate is returned.
func (i *issuer) certifyLocked(req certifyRequest, now time.Time, note func(*trust.Certificate)) (trust.Chain, error) {
	if i.isRevoked(req.identity) || i.isRevoked(req.origin) {
		return trust.Chain{}, errors.New("these keys were removed from the mesh; join with an empty state directory")
	}
	generation := i.ledger.Removed[req.gateway] + 1
	if g := i.ledger.Gateways[req.gateway]; g != nil {
		generation = max(generation, g.Generation+1)
	}
	for _, r := range i.known() {
		if c := r.Chain.Certificate; c.Gateway == req.gateway && (i.peers(r.Chain.Delegation) || c.Identity == req.identity && i.vouchesLocked(r.Chain)) {
			generation = max(generation, c.Generation+1)
		}
	}
	chain, err := i.signLocked(req, generation, now)
	if err != nil {
		return trust.Chain{}, err
	}
	next := entryOf(chain.Certificate)
	if g := i.ledger.Gateways[req.gateway]; g.is(req.identity) || g.began(req.origin) {
		next.Issuer, next.Turns, next.Until = g.Issuer, g.Turns, latest(g.Until, next.Until)
	}
	i.ledger.Gateways[req.gateway] = next
	note(chain.Certificate)
	return chain, i.ledger.save(i.store)
}

// signLocked makes a certificate; the numbers of its grants are taken, but
// nothing is on disk.
func (i *issuer) signLocked(req certifyRequest, generation uint64, now time.Time) (trust.Chain, error) {
	lifetime := cmp.Or(i.lifetime, certificateLifetime)
	begin := latest(now.Add(-lifetime/(certificateLifetime/certificateLead)), i.delegation.NotBefore)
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
	for _, r := range i.known() { // another issuer may have numbered them, or the ledger have forgotten
		if r.Chain.Certificate.Site == req.site && i.peers(r.Chain.Delegation) {
			i.ledger.learn(r.Chain.Certificate)
		}
	}
	// Numbers follow the time, and end in a part of the key: of two issuers that do not hear of each
	// other the earlier one wins, and a ledger that begins anew gives none twice.
	i.ledger.NextGrant = max(i.ledger.NextGrant, uint64(now.Unix())<<24|uint64(i.delegation.Key[0])<<16|uint64(i.delegation.Key[1])<<8)
	for _, g := range i.ledger.grantNumbers(req.site, sorted(req.prefixes)) {
		c.Grants = append(c.Grants, trust.Grant{Prefix: g.Prefix, Number: g.Number})
	}
	signed, err := c.Sign(i.root.ID(), i.delegation, i.key)
	if err != nil {
		return trust.Chain{}, err
	}
	chain := trust.Chain{Delegation: i.delegation, Certificate: signed}
	return chain, i.root.VerifyChain(chain, now)
}

// peers reports whether a delegation is this one, or that of a fellow issuer.
func (i *issuer) peers(d *trust.Delegation) bool {
	return d.Kin(i.delegation) && d.Epoch == i.delegation.Epoch && i.root.VerifyDelegation(d) == nil
}

// vouchesLocked reports whether a chain is renewed here. A replaced key may be a thief's, so
// what it has signed counts only if the recovery has carried that very certificate over.
func (i *issuer) vouchesLocked(chain trust.Chain) bool {
	return i.peers(chain.Delegation) || chain.Delegation.Kin(i.delegation) && i.ledger.carries(chain)
}

func (l *ledger) carries(chain trust.Chain) bool { return l.Carried[fmt.Sprintf("%x", chain.Key())] }

func (i *ledgerHold) carries(chain trust.Chain) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ledger.carries(chain)
}

// carry fills a new ledger with the members that a recovery keeps.
func (l *ledger) carry(own *trust.Delegation, kept []*record.Record) {
	l.Carried = make(map[string]bool)
	for _, r := range kept {
		l.Carried[fmt.Sprintf("%x", r.Chain.Key())] = true
		if c := r.Chain.Certificate; r.Chain.Delegation.Kin(own) {
			l.Gateways[c.Gateway] = entryOf(c)
			l.learn(c)
		}
	}
}

// renew gives the holder of a chain that was issued here its next certificate,
// with the same name, site and permissions, and with its grants and those that
// were added since.
func (i *issuer) renew(chain trust.Chain, now time.Time) (trust.Chain, error) {
	return i.renewAs(chain, chain.Certificate.Identity, now)
}

// renewAs is renew for the identity that the gateway has from now on.
func (i *issuer) renewAs(chain trust.Chain, identity trust.IdentityKey, now time.Time) (trust.Chain, error) {
	c, origin := chain.Certificate, chain.Certificate.Origin
	if identity != c.Identity {
		origin = cmp.Or(origin, c.Identity)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.vouchesLocked(chain) {
		return trust.Chain{}, errors.New("certificate was issued by another key")
	}
	g := i.ledger.Gateways[c.Gateway]
	if g != nil && !g.is(c.Identity) && !g.is(identity) {
		return trust.Chain{}, fmt.Errorf("gateway %s was enrolled again with another identity", c.Gateway)
	}
	prefixes := grantsOf(c)
	if g != nil {
		prefixes = g.with(prefixes)
	}
	return i.certifyLocked(certifyRequest{
		gateway: c.Gateway, site: c.Site, prefixes: prefixes, identity: identity, origin: origin,
		relay: c.Permissions&trust.MayRelay != 0, ticket: c.Ticket,
	}, now, func(*trust.Certificate) {})
}

// memberLocked is what was last certified for a name, with all that its
// certificate grants; nil if nothing was, here. A ledger that was restored or
// began anew learns it from the record of the gateway.
func (i *issuer) memberLocked(name string) *ledgerGateway {
	g := i.ledger.Gateways[name]
	for _, r := range i.known() {
		c := r.Chain.Certificate
		if c.Gateway != name || !i.vouchesLocked(r.Chain) {
			continue
		}
		if g == nil {
			g = entryOf(c)
		}
		if g.is(c.Identity) {
			more := *g
			more.Prefixes = normal(g.with(grantsOf(c)))
			g = &more
		}
	}
	return g
}

// heldBy is what the next certificate for the gateway of a record would grant.
func (i *ledgerHold) heldBy(r *record.Record) []netip.Prefix {
	i.mu.Lock()
	defer i.mu.Unlock()
	c := r.Chain.Certificate
	g := i.ledger.Gateways[c.Gateway]
	if !g.is(c.Identity) {
		return grantsOf(c)
	}
	return g.with(grantsOf(c))
}

// early reports whether others may find that a certificate has not begun yet.
func early(c *trust.Certificate, now time.Time) bool {
	return now.Before(c.NotBefore.Add(-trust.Tolerance / 2))
}
