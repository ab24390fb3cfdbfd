package ca

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// An operator changes the prefixes and roles of a member in the ledger, with Widen and Narrow. Neither method issues
// a certificate. The change takes effect at the member's next renewal, which copies the grants from the ledger.

var errNotRunning = errors.New("this gateway does not run; the member is told when it does")

// WidenOffline is Issuer.Widen for the store of a gateway that is not running. If that gateway is the member, it
// also gets its new certificate.
func WidenOffline(store meshtypes.Store, req meshtypes.WidenRequest) (meshtypes.Widened, error) {
	return offline(store, func(self *state.Identity, _ *meshdb.DB, i *Issuer) (meshtypes.Widened, error) {
		now := self.Now()
		out, identity, err := i.Widen(req, now)
		if err != nil {
			return meshtypes.Widened{}, err
		}
		if identity != self.Certificate().Identity {
			out.Pending = errNotRunning
			return out, nil
		}
		hasAllPrefixes := len(cidr.Without(out.Prefixes, self.Granted())) == 0
		if hasAllPrefixes && i.HasCurrentRoles(self.Certificate()) {
			return out, nil
		}
		chain, err := i.Renew(self.Chain(), now)
		if err != nil {
			return out, err
		}
		return out, self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw())
	})
}

// Widen adds prefixes and roles to a member's entry in the ledger, from which its next certificate is made. It also returns
// the member's identity.
func (i *Issuer) Widen(req meshtypes.WidenRequest, now time.Time) (meshtypes.Widened, trust.IdentityKey, error) {
	return i.widen(req, now, i.checkFreeLocked)
}

// widen is Widen. It calls claimLocked within the transaction, whose error says why the member's site cannot get the prefixes.
func (i *Issuer) widen(
	req meshtypes.WidenRequest, now time.Time, claimLocked func(site string, prefixes []netip.Prefix, now time.Time) error,
) (meshtypes.Widened, trust.IdentityKey, error) {
	var none trust.IdentityKey
	if len(req.Prefixes)+len(listRoles(req.Roles)) == 0 {
		return meshtypes.Widened{}, none, errors.New("widen grant: want at least one prefix or role")
	}
	for _, p := range req.Prefixes {
		if err := trust.CheckGrant(p, trust.OverlayBlock(i.cfg.Root.ID())); err != nil {
			return meshtypes.Widened{}, none, err
		}
	}
	var out meshtypes.Widened
	var identity trust.IdentityKey
	err := i.update(now, func(l *ledger) error {
		if slices.ContainsFunc(i.membersLocked(), func(m Member) bool { return m.Ephemeral && m.Gateway == req.Gateway }) {
			return fmt.Errorf("%s is an ephemeral member, and has only what its ticket grants", req.Gateway)
		}
		origin, m, err := l.holder(req.Gateway, req.Site)
		if err != nil {
			return err
		}
		identity = trust.IdentityKey(m.Identity)
		out = meshtypes.Widened{Gateway: req.Gateway, Site: m.Site, Added: cidr.Without(cidr.Normalize(req.Prefixes), m.prefixes())}
		// The prefixes that the member already has are checked too, because a partitioned issuer may have granted them.
		if err := claimLocked(m.Site, cidr.Normalize(req.Prefixes), now); err != nil {
			return err
		}
		out.Prefixes = cidr.Normalize(slices.Concat(m.prefixes(), out.Added))
		if n := len(out.Prefixes); n > trust.MaxGrants {
			return fmt.Errorf("gateway %s would have %d prefixes, want at most %d", req.Gateway, n, trust.MaxGrants)
		}
		const granted = true
		if err := i.changeRolesLocked(origin, req.Roles, granted, &out, now); err != nil {
			return err
		}
		if len(out.Added) == 0 {
			return nil
		}
		// The ledger must not hold grants that cannot be signed, so a certificate is signed as a dry run.
		// That certificate is dropped, but supplies the grant numbers.
		chain, err := i.signLocked(certifyRequest{
			gateway:  req.Gateway,
			site:     m.Site,
			prefixes: out.Prefixes,
			identity: identity,
			origin:   trust.IdentityKey(origin),
			relay:    m.Relay,
		}, m.Generation+1, now)
		if err != nil {
			return err
		}
		// Normalisation can merge a present prefix into a wider prefix, which then replaces the present prefix.
		replaced := slices.DeleteFunc(m.prefixes(), func(p netip.Prefix) bool { return slices.Contains(out.Prefixes, p) })
		change := m.withdrawal(replaced, now)
		for _, g := range chain.Certificate.Grants {
			if slices.Contains(out.Added, g.Prefix) {
				withdrawal := m.Grants[g.Prefix] // zero if the member never had the prefix
				change.Grants[g.Prefix] = grant{Turn: withdrawal.nextTurn(false, now), Number: g.Number, After: withdrawal.Number}
			}
		}
		l.members.merge(origin, change)
		return nil
	})
	if err != nil {
		return meshtypes.Widened{}, none, err
	}
	return out, identity, nil
}

// Narrow is the opposite of Widen: it withdraws whole grants, and roles.
func (i *Issuer) Narrow(req meshtypes.WidenRequest) (out meshtypes.Widened, identity trust.IdentityKey, _ error) {
	now := i.now()
	gateway := req.Gateway
	prefixes := req.Prefixes
	err := i.update(now, func(l *ledger) error {
		origin, m, err := l.holder(gateway, req.Site)
		if err != nil {
			return err
		}
		granted := cidr.Normalize(m.prefixes())
		for _, p := range prefixes {
			if !slices.Contains(granted, p) {
				return fmt.Errorf("gateway %s has no grant %v: want one of %v", gateway, p, granted)
			}
		}
		// Normalisation may have merged several stored prefixes into one requested prefix. All of them are withdrawn.
		covered := slices.DeleteFunc(m.prefixes(), func(p netip.Prefix) bool { return !cidr.CoveredBy(p, prefixes) })
		l.members.merge(origin, m.withdrawal(covered, now))
		out = meshtypes.Widened{Gateway: gateway, Site: m.Site, Prefixes: l.members.rows[origin].prefixes()}
		identity = trust.IdentityKey(m.Identity)
		return i.changeRolesLocked(origin, req.Roles, false, &out, now)
	})
	if err != nil {
		return meshtypes.Widened{}, trust.IdentityKey{}, err
	}
	return out, identity, nil
}

// withdrawal returns the partial row that withdraws prefixes of m. The withdrawal covers every grant number that any
// issuer can have allocated up to the end of the present second.
func (m *member) withdrawal(prefixes []netip.Prefix, now time.Time) *member {
	out := &member{Grants: make(map[netip.Prefix]grant)}
	for _, p := range prefixes {
		g := m.Grants[p]
		lastOfThisSecond := firstGrantNumber(now.Add(time.Second)) - 1
		out.Grants[p] = grant{Turn: g.nextTurn(true, now), Number: max(g.Number, lastOfThisSecond), At: now.UTC()}
	}
	return out
}

// firstGrantNumber returns the lowest grant number that an issuer allocates in the second of now. Because the numbers
// follow the clock, the earlier grant of two partitioned issuers wins, and a ledger that was reset repeats no number.
// A grant number has the Unix time in its upper bits. The lower 24 bits have two bytes of the issuing key and a counter.
func firstGrantNumber(now time.Time) uint64 { return uint64(now.Unix()) << 24 }

// grantNumberLocked returns the grant number for a prefix in a member's certificate. A member that has the prefix keeps its
// number. Otherwise the member gets the lowest number that a gateway of its site has for the prefix, or else a new number.
// The result is always above any number that was withdrawn from this member.
func (i *Issuer) grantNumberLocked(origin key, site string, p netip.Prefix, now time.Time) uint64 {
	l := i.ledger
	var own, lowest grant
	if m := l.members.rows[origin]; m != nil {
		own = m.Grants[p]
	}
	if !own.withdrawn() && own.Number != 0 {
		return own.Number
	}
	// grant.join keeps the lowest number that is not zero.
	for _, m := range l.members.rows {
		g := m.Grants[p]
		inSite := m.live() && m.Site == site
		if inSite && !g.withdrawn() && g.Number > own.Number {
			lowest = lowest.join(grant{Number: g.Number})
		}
	}
	if lowest.Number != 0 {
		return lowest.Number
	}
	// Two bytes of the issuing key make it unlikely that two issuers allocate the same number in one second.
	issuerBits := uint64(i.delegation.Key[0])<<16 | uint64(i.delegation.Key[1])<<8
	number := max(l.nextGrant, own.Number+1, firstGrantNumber(now)|issuerBits)
	l.nextGrant = number + 1
	return number
}

// NextGrants returns what the next certificate after that of a chain would grant.
func (i *Issuer) NextGrants(chain trust.Chain) []netip.Prefix {
	i.mu.Lock()
	defer i.mu.Unlock()
	c := chain.Certificate
	m := i.ledger.members.rows[originOf(c)]
	if !m.live() || m.Identity != key(c.Identity) { // The ledger has no live row for this key, and so changes nothing.
		return c.Prefixes()
	}
	now := i.now()
	if !m.has(c) { // A renewal would first learn from c. The same is done here on a copy of the row.
		m = m.join(m.rowFor(c, now))
	}
	return i.nextGrantsLocked(m, chain, now)
}

// SignedAfter reports whether the holder of c was given a later certificate. The holder may use that certificate although
// no record shows it yet.
func (i *Issuer) SignedAfter(c *trust.Certificate) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	m := i.ledger.members.rows[originOf(c)]
	return m.live() && m.Generation > c.Generation
}

// nextGrantsLocked returns the grants of m for the certificate after that of a chain. As a rule, these are all prefixes that
// the row grants.
//
// A prefix that another site uses is left out, unless the chain has the prefix and peers still accept the chain. The row may be
// outdated: the ledger may be from a backup, and the chain may have ended with its epoch, long before the certificate's end.
func (i *Issuer) nextGrantsLocked(m *member, chain trust.Chain, now time.Time) []netip.Prefix {
	var held []netip.Prefix
	if !errors.Is(i.cfg.Root.ValidAt(chain, now), trust.ErrExpired) {
		held = chain.Certificate.Prefixes()
	}
	out := slices.DeleteFunc(m.prefixes(), func(p netip.Prefix) bool { return !slices.Contains(held, p) && i.inUseLocked(m.Site, p, now) })
	// Two issuers may each have granted up to the limit. The prefixes that the member has already shown are then kept first.
	slices.SortStableFunc(out, func(a, b netip.Prefix) int { return compareBools(m.Grants[a].Shown == 0, m.Grants[b].Shown == 0) })
	return cidr.Sorted(out[:min(len(out), trust.MaxGrants)])
}

// holder returns the origin and the row of the member that has a name. Unless site is empty, the member must be of that site.
func (l *ledger) holder(name, site string) (key, *member, error) {
	origin, ok := l.holders()[name]
	if !ok {
		return key{}, nil, fmt.Errorf("no gateway %q was certified here: %w", name, peers.ErrUnknownGateway)
	}
	m := l.members.rows[origin]
	if site != "" && site != m.Site {
		return key{}, nil, fmt.Errorf("gateway %s is of site %s, not of site %s", name, m.Site, site)
	}
	return origin, m, nil
}
