package acl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Up to 0.6.0, an organisation could be without a document, or have a document that imports everything. Its first upgraded
// issuer signs a document with the same reach, which names the other organisations and what they have now. An organisation
// that joins later thus gets nothing. The document has the format of 0.6.0, so gateways of that release enforce it too.

// needsUpgrade reports whether a policy lacks a list of imports.
func needsUpgrade(p *policydb.Policy) bool { return p.Boundary == nil || p.Boundary.Imports == nil }

// upgraded completes the document d of a policy that needsUpgrade. stored is the boundary of that policy, or nil.
func (s *Service) upgraded(d meshtypes.Document, stored *policy.Boundary) meshtypes.Document {
	mesh := s.admittedMesh()
	d.DefaultDeny, d.Imports = true, []meshtypes.Import{}
	for _, organisation := range mesh.OtherOrganisations() {
		d.Imports = append(d.Imports, mesh.ImportsOf(organisation)...)
	}
	const strictWithAllow = record.Strict | record.HasLocalAllow
	switch {
	case stored != nil && stored.Deny: // the rules already name all that may connect
	case s.hasMemberWith(strictWithAllow):
		// The default deny would end what the local rules allow, and a signed allow rule would override strict.
		d.DefaultDeny = false
	default:
		d.ACL = appendDefaultRules(d.ACL, mesh)
	}
	if len(d.Issuers) == 0 {
		d.Issuers = issuersOf(s.firstSigners())
	}
	return d
}

// hasMemberWith reports whether a member of this organisation has all of some capabilities.
func (s *Service) hasMemberWith(c record.Capabilities) bool {
	return s.namesOf(func(r *record.Record) bool { return s.cfg.Registry.SameOrganisation(r) && r.Capabilities&c == c }) != ""
}

// appendDefaultRules appends the rules that allow the present organisations what the default allow has allowed them.
// Signed rules precede the denial of strict, so the rules leave out the sites and exits of strict gateways.
func appendDefaultRules(acl string, mesh policy.Mesh) string {
	open := make(map[string]bool) // by destination
	for _, m := range mesh.Members {
		if m.Organisation != mesh.Organisation {
			continue
		}
		destinations := []string{"any", "site:" + m.Site}
		if m.NotInternet != nil {
			destinations = append(destinations, "internet")
		}
		for _, to := range destinations {
			wasOpen, seen := open[to]
			open[to] = (wasOpen || !seen) && len(m.Default) == 0
		}
	}
	if open["any"] {
		open = map[string]bool{"any": true}
	}
	var rules strings.Builder
	for _, organisation := range mesh.OtherOrganisations() {
		for _, to := range slices.Sorted(maps.Keys(open)) {
			if open[to] {
				fmt.Fprintf(&rules, "allow from org:%s to %s\n", organisation, to)
			}
		}
	}
	if rules.Len() == 0 || endsWithDenial(acl) {
		return acl
	}
	if acl != "" && !strings.HasSuffix(acl, "\n") {
		acl += "\n"
	}
	return acl + "# These organisations could connect before this organisation was closed.\n" + rules.String()
}

// endsWithDenial reports whether an ACL has the rule "deny from any to any", after which no rule has an effect.
func endsWithDenial(acl string) bool {
	rules, _ := policy.Parse("", acl) // a signed text has no errors
	return slices.ContainsFunc(rules, func(r policy.Rule) bool {
		return r.Inbound() && !r.Allow && r.Protocol == 0 && r.From == policy.Who{} && r.To == policy.Who{}
	})
}

// firstSigners returns the signers of a first document, which are all issuers. A strict gateway did not trust the issuers
// that were appointed after its first start, so with such a gateway only the oldest issuer signs.
func (s *Service) firstSigners() []trust.Signer {
	issuers := inState(s.signerFacts().present(), unlisted)
	if len(issuers) > 1 && s.hasMemberWith(record.Strict) {
		return []trust.Signer{slices.MinFunc(issuers, s.compareAge).Signer}
	}
	return signersOf(issuers)
}

// compareAge sorts the oldest issuer first. Every delegation but the first of a mesh is backdated, so within that time the
// issuer that has certified more members counts as older.
func (s *Service) compareAge(a, b signerStatus) int {
	if apart := a.issuer.Chain.Delegation.NotBefore.Sub(b.issuer.Chain.Delegation.NotBefore); apart.Abs() > ca.Backdate {
		return cmp.Compare(apart, 0)
	}
	lead := 0
	for _, r := range s.cfg.Registry.Members() {
		switch r.Chain.Delegation.IssuingKey() {
		case a.IssuingKey:
			lead++
		case b.IssuingKey:
			lead--
		}
	}
	return cmp.Or(-lead, cmp.Compare(a.Gateway, b.Gateway))
}

// upgrade signs the upgraded document, if this gateway is a signer and the policy needs that. The error says why it cannot yet.
func (s *Service) upgrade(ctx context.Context) error {
	if !needsUpgrade(s.cfg.Policies.Current()) || s.checkSigner() != nil {
		return nil
	}
	if err := s.catchUp(ctx); err != nil {
		return err
	}
	defer s.cfg.Membership.HoldKeys()()
	current := s.cfg.Policies.Current()
	if !needsUpgrade(current) || s.transaction() != nil {
		return nil
	}
	if s.Status().Unconfirmed {
		return errors.New("the policy in effect is not confirmed")
	}
	if err := s.cfg.Policies.Missing(); err != nil {
		return err
	}
	d := s.document()
	signed, err := s.signedText(d)
	if err != nil {
		return err
	}
	if !s.cfg.Signers.Own().HasDocument() {
		signers := s.firstSigners()
		isOwn := func(signer trust.Signer) bool { return signer.Gateway == s.cfg.Self.Certificate().Gateway }
		if !slices.ContainsFunc(signers, isOwn) {
			return errors.New("its strict gateways may trust only its oldest issuer; upgrade that issuer, or remove it")
		}
		if err := s.addSigners(signers); err != nil {
			return err
		}
	}
	next := s.nextPolicy(signed, nil)
	if s.memberIsDown() { // That member may have later rules, which must win over this version.
		next.Time = current.Time.Add(time.Second)
		if current.Raw == nil {
			next.Time = s.cfg.Membership.Issuer().Delegation().NotBefore
		}
	}
	return s.sign(next, s.cfg.Policies.OfferOwn)
}

// signedText returns the text of the policy for a document. It runs no tests, because the rules are in force already.
func (s *Service) signedText(d meshtypes.Document) (string, error) {
	f, err := s.parse(meshtypes.FileSource{}, d.ACL, s.mesh())
	if err != nil {
		return "", err
	}
	signed, err := f.Signed()
	if err != nil {
		return "", err
	}
	return boundaryOf(d).Append(signed, d.Organisation)
}

func (s *Service) memberIsDown() bool {
	return slices.ContainsFunc(s.signerFacts().members, func(r *record.Record) bool {
		return r.ID != s.cfg.Self.ID && !s.cfg.Peers.Alive(r.ID)
	})
}
