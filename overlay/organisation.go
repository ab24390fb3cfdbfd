package overlay

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Organisation is a part of a mesh with issuers of its own, and their bounds. JSON-stable.
type Organisation struct {
	Name       string         `json:"name"`            // empty: that of the founder, which has no bounds
	SitePrefix string         `json:"sitePrefix"`      // how the names of its sites begin
	Ranges     []netip.Prefix `json:"ranges"`          // that its prefixes lie in
	Relay      bool           `json:"relay,omitempty"` // its gateways may be let relay
}

// unbounded is that of the founder.
func unbounded() Organisation {
	return Organisation{Ranges: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}, Relay: true}
}

func boundsOf(d *trust.Delegation) Organisation {
	return Organisation{d.Organisation, d.SitePrefix, sorted(d.Ranges), d.Permissions&trust.MayRelay != 0}
}

// terms are the delegation of an issuing key, to be signed.
func (o Organisation) terms(key [32]byte, epoch uint32, now time.Time) trust.Delegation {
	d := trust.Delegation{
		Kind: trust.KindIssuer, Number: trust.NumberOf(o.Name), Key: key, Organisation: o.Name, SitePrefix: o.SitePrefix, Ranges: sorted(o.Ranges),
		NotBefore: now.Add(-certificateLead), NotAfter: now.Add(delegationLifetime), Epoch: epoch,
	}
	if o.Name != "" {
		d.Kind = trust.KindOrganisation
	}
	if o.Relay {
		d.Permissions = trust.MayRelay
	}
	return d
}

// holds refuses a site that is out of bounds.
func (o Organisation) holds(site string, prefixes []netip.Prefix) error {
	if !strings.HasPrefix(site, o.SitePrefix) {
		return fmt.Errorf("site %q: those of organisation %s begin with %q", site, o.Name, o.SitePrefix)
	}
	if out := without(prefixes, o.Ranges); o.Name != "" && len(out) > 0 {
		return fmt.Errorf("prefix %v: organisation %s has only %v", out[0], o.Name, o.Ranges)
	}
	return nil
}

// spares refuses a site of others that reaches into its bounds.
func (o Organisation) spares(site string, prefixes []netip.Prefix) error {
	if o.Name == "" {
		return nil
	}
	if strings.HasPrefix(site, o.SitePrefix) {
		return fmt.Errorf("site %s and organisation %s, whose sites begin with %q, are in each other's way", site, o.Name, o.SitePrefix)
	}
	if e := overlapOf("", o.Ranges, prefixes); e != nil {
		return fmt.Errorf("prefix %v of %s overlaps range %v of organisation %s", e.Prefix, site, e.Other, o.Name)
	}
	return nil
}

// avoids refuses another organisation that has something in common with it.
func (o Organisation) avoids(other Organisation) error {
	if other.Name == "" {
		return nil
	}
	if other.Name == o.Name {
		return fmt.Errorf("organisation %s is there already, or has a ticket", o.Name)
	}
	if err := other.spares(o.SitePrefix+"*", o.Ranges); err != nil {
		return err
	}
	return o.spares(other.SitePrefix+"*", nil)
}

// fits refuses bounds that gateways or their organisations are in.
func (o Organisation) fits(records []*record.Record) error {
	for _, r := range records {
		if err := o.avoids(boundsOf(r.Chain.Delegation)); err != nil {
			return err
		}
		if err := o.spares(r.Chain.Certificate.Site, grantsOf(r.Chain.Certificate)); err != nil {
			return err
		}
	}
	return nil
}

var errOrganisationRemoved = errors.New("an organisation of this name was removed; choose another name")

// chainOf stands for any certificate of a delegation, to ask whether all are revoked.
func chainOf(d trust.Delegation) trust.Chain {
	return trust.Chain{Delegation: &d, Certificate: new(trust.Certificate)}
}

// delegator is an issuer as it deals with other organisations.
type delegator struct{ *issuer }

func (i delegator) removed(o Organisation) bool {
	return i.revoked != nil && i.revoked(chainOf(o.terms([32]byte{}, i.root.Epoch(), time.Time{})))
}

func (t *ledgerTicket) organisation() Organisation {
	return Organisation{t.Site, t.SitePrefix, t.Prefixes, t.Relay}
}

// othersLocked are the other organisations, also those that have only a ticket from here.
func (i delegator) othersLocked(but *ledgerTicket, now time.Time) (out []Organisation) {
	for _, t := range i.ledger.Tickets {
		if t != but && t.SitePrefix != "" && (t.Identity != nil || now.Before(t.Expiry)) && !i.removed(t.organisation()) {
			out = append(out, t.organisation())
		}
	}
	for _, r := range i.standing() {
		if !r.Chain.Delegation.Kin(i.delegation) {
			out = append(out, boundsOf(r.Chain.Delegation))
		}
	}
	return out
}

// delegateLocked signs what the ticket of an organisation promises, if there is room for it.
func (i delegator) delegateLocked(t *ledgerTicket, key [32]byte, now time.Time) (*trust.Delegation, error) {
	o := t.organisation()
	authority, err := loadAuthority(i.store, i.root)
	if err != nil {
		return nil, err
	}
	d, err := o.terms(key, i.root.Epoch(), now).Sign(i.root.ID(), authority)
	if err != nil {
		return nil, err
	}
	faults := []error{i.root.CheckTerms(d), o.fits(i.standing())}
	if i.removed(o) {
		faults = append(faults, errOrganisationRemoved)
	}
	for _, other := range i.othersLocked(t, now) {
		faults = append(faults, o.avoids(other))
	}
	for _, g := range i.ledger.Gateways {
		faults = append(faults, o.spares(g.Site, g.Prefixes))
	}
	if e := i.ledger.overlap(o.Name, o.Ranges, now); e != nil {
		faults = append(faults, e)
	}
	return d, cmp.Or(faults...)
}

// judge answers the holder of such a ticket, who asks with its issuing key.
func (i delegator) judge(t *ledgerTicket, key trust.IdentityKey, now time.Time) trust.EnrolReply {
	if t.Certificate == nil {
		d, err := i.delegateLocked(t, key, now)
		if err != nil {
			return trust.EnrolReply{Status: trust.EnrolRefused, Reason: err.Error()}
		}
		t.Identity, t.Redeemed, t.Certificate = key[:], now, d.Raw()
		if i.redeemed != nil {
			i.redeemed(t.Gateway, t.Site)
		}
	}
	if err := i.ledger.save(i.store); err != nil {
		return trust.EnrolReply{Status: trust.EnrolRefused, Reason: err.Error()}
	}
	reply := i.granted(nil)
	reply.Status, reply.Delegation = trust.EnrolDelegated, t.Certificate
	return reply
}

// ErrNoAuthority says that the key of the authority is not in the state of this gateway.
var ErrNoAuthority = errors.New("the key of the authority is not here")

func loadAuthority(store Store, root *trust.Root) (ed25519.PrivateKey, error) {
	key, err := loadSigningKey(store, fileAuthority)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !root.IsAuthority(publicOf(key)) {
		return nil, ErrNoAuthority
	}
	return key, err
}
