package ca

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ErrOrganisationRevoked says that a name cannot be used again.
var ErrOrganisationRevoked = errors.New("an organisation of this name was removed; choose another name")

// unconstrained returns the founder's organisation.
func unconstrained() meshtypes.Organisation {
	return meshtypes.Organisation{Ranges: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}, Relay: true}
}

// OrganisationOf returns the constraints of a delegation.
func OrganisationOf(d *trust.Delegation) meshtypes.Organisation {
	return meshtypes.Organisation{
		Name: d.Organisation, SitePrefix: d.SitePrefix, Ranges: cidr.Sorted(d.Ranges), Relay: d.Permissions&trust.MayRelay != 0,
	}
}

// Successor returns the constraints for a further issuer of the organisation of d. The constraints of the founder's organisation
// are not taken from d, because an attacker with a stolen root CA key may have signed d.
func Successor(d *trust.Delegation) meshtypes.Organisation {
	if d.Organisation == "" {
		return unconstrained()
	}
	return OrganisationOf(d)
}

// DelegationOf returns the unsigned delegation of an issuing key.
func DelegationOf(o meshtypes.Organisation, key [32]byte, epoch uint32, now time.Time) trust.Delegation {
	d := trust.Delegation{
		Kind:         trust.KindIssuer,
		Number:       trust.NumberOf(o.Name),
		Key:          key,
		Organisation: o.Name,
		SitePrefix:   o.SitePrefix,
		Ranges:       cidr.Sorted(o.Ranges),
		NotBefore:    now.Add(-Backdate),
		NotAfter:     now.Add(DelegationLifetime),
		Epoch:        epoch,
	}
	if o.Name != "" {
		d.Kind = trust.KindOrganisation
	}
	if o.Relay {
		d.Permissions = trust.MayRelay
	}
	return d
}

// checkInside refuses a site of o that violates its constraints.
func checkInside(o meshtypes.Organisation, site string, prefixes []netip.Prefix) error {
	if !strings.HasPrefix(site, o.SitePrefix) {
		return fmt.Errorf("site %q: those of organisation %s begin with %q", site, o.Name, o.SitePrefix)
	}
	if out := cidr.Without(prefixes, o.Ranges); o.Name != "" && len(out) > 0 {
		return fmt.Errorf("prefix %v: organisation %s has only %v", out[0], o.Name, o.Ranges)
	}
	return nil
}

// checkOutside takes a site that does not belong to o, and refuses that site if it uses names or addresses of o.
func checkOutside(o meshtypes.Organisation, site string, prefixes []netip.Prefix) error {
	if o.Name == "" { // The founder's ranges cover all addresses, but reserve none.
		return nil
	}
	if strings.HasPrefix(site, o.SitePrefix) {
		return fmt.Errorf("site name %s conflicts with the site prefix %q of organisation %s", site, o.SitePrefix, o.Name)
	}
	if e := firstOverlap("", o.Ranges, prefixes); e != nil {
		return fmt.Errorf("prefix %v of %s overlaps range %v of organisation %s", e.Prefix, site, e.Other, o.Name)
	}
	return nil
}

// checkDisjoint refuses another organisation that shares its name, site names or addresses with o.
func checkDisjoint(o, other meshtypes.Organisation) error {
	if other.Name == "" {
		return nil
	}
	if other.Name == o.Name {
		return fmt.Errorf("organisation %s is there already, or has a ticket", o.Name)
	}
	// The site prefix plus "*" stands for any site of an organisation. Either site prefix may begin with the other,
	// so the names are checked in both directions.
	if err := checkOutside(other, o.SitePrefix+"*", o.Ranges); err != nil {
		return err
	}
	return checkOutside(o, other.SitePrefix+"*", nil)
}

// CheckFree returns an error if the gateways of the records, or their organisations, use names or addresses of o.
func CheckFree(o meshtypes.Organisation, records []*record.Record) error {
	for _, r := range records {
		if err := checkDisjoint(o, OrganisationOf(r.Chain.Delegation)); err != nil {
			return err
		}
		if err := checkOutside(o, r.Chain.Certificate.Site, r.Chain.Certificate.Prefixes()); err != nil {
			return err
		}
	}
	return nil
}

// AnyChain returns a chain with an empty certificate, which stands for every certificate under a delegation.
// That chain counts as revoked only if a revocation covers all of those certificates.
func AnyChain(d trust.Delegation) trust.Chain {
	return trust.Chain{Delegation: &d, Certificate: new(trust.Certificate)}
}

// organisationRevoked reports whether a revocation covers all certificates of an organisation under the current root CA key.
func (i *Issuer) organisationRevoked(o meshtypes.Organisation) bool {
	var anyKey [32]byte // The revocation of an organisation does not depend on the issuing key or on the time.
	return i.revoked(AnyChain(DelegationOf(o, anyKey, i.cfg.Root.Epoch(), time.Time{})))
}

func (t *ledgerTicket) organisation() meshtypes.Organisation {
	return meshtypes.Organisation{Name: t.Site, SitePrefix: t.SitePrefix, Ranges: t.Prefixes, Relay: t.Relay}
}

// otherOrganisationsLocked returns the other organisations that are not revoked, from the ledger, the open tickets and the records.
// An organisation can appear several times. The ticket except is ignored, and may be nil.
func (i *Issuer) otherOrganisationsLocked(except *ledgerTicket, now time.Time) (out []meshtypes.Organisation) {
	for name, o := range i.ledger.organisations.rows {
		out = append(out, meshtypes.Organisation{Name: name, SitePrefix: o.SitePrefix, Ranges: o.Ranges})
	}
	for _, t := range i.ledger.tickets.rows {
		if t != except && t.SitePrefix != "" && i.ledger.open(t, now) {
			out = append(out, t.organisation())
		}
	}
	out = slices.DeleteFunc(out, i.organisationRevoked)
	for _, r := range i.unrevoked(i.gatewayRecords()) {
		if !r.Chain.Delegation.SameOrganisation(i.delegation) {
			out = append(out, OrganisationOf(r.Chain.Delegation))
		}
	}
	return out
}

// delegateLocked signs, with the root CA key, the delegation that an organisation's ticket describes. It returns
// an error if the organisation's names or addresses are in use.
func (i *Issuer) delegateLocked(t *ledgerTicket, key [32]byte, now time.Time) (*trust.Delegation, error) {
	o := t.organisation()
	root := i.cfg.Root
	rootKey, err := LoadRootKey(i.cfg.Store, root)
	if err != nil {
		return nil, err
	}
	d, err := DelegationOf(o, key, root.Epoch(), now).Sign(root.ID(), rootKey)
	if err != nil {
		return nil, err
	}
	errs := []error{root.CheckTerms(d), CheckFree(o, i.unrevokedRecords())}
	if i.cfg.Registry != nil && i.cfg.Revocations.OrganisationRemoved(o.Name) {
		errs = append(errs, ErrOrganisationRevoked)
	}
	for _, other := range i.otherOrganisationsLocked(t, now) {
		errs = append(errs, checkDisjoint(o, other))
	}
	for _, origin := range i.ledger.holders() {
		m := i.ledger.members.rows[origin]
		errs = append(errs, checkOutside(o, m.Site, m.prefixes()))
	}
	if e := i.ledger.overlap(o.Name, o.Ranges, now); e != nil {
		errs = append(errs, e)
	}
	return d, cmp.Or(errs...)
}
