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
func needsUpgrade(p *policydb.Policy) bool { return !p.Boundary.ListsImports() }

// upgraded completes the document d of a policy that needsUpgrade. stored is the boundary of that policy, or nil.
func (s *Service) upgraded(d meshtypes.Document, stored *policy.Boundary) meshtypes.Document {
	mesh := s.admittedMesh()
	d.DefaultDeny, d.Imports = true, []meshtypes.Import{}
	for _, organisation := range mesh.OtherOrganisations() {
		d.Imports = append(d.Imports, mesh.ImportsOf(organisation)...)
	}
	if stored == nil || !stored.Deny { // with the default deny, the rules already name all that may connect
		d.ACL = appendRules(d.ACL, slices.Concat(defaultRules(mesh), s.copiedLocalRules(mesh)))
	}
	if len(d.Issuers) == 0 {
		d.Issuers = issuersOf(s.firstSigners())
	}
	return d
}

// defaultRules returns the rules that allow the present organisations what the default allow has allowed them.
// Signed rules precede the denial of strict, so the rules leave out the sites and exits of strict gateways.
func defaultRules(mesh policy.Mesh) (rules []string) {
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
	for _, organisation := range mesh.OtherOrganisations() {
		for _, to := range slices.Sorted(maps.Keys(open)) {
			if open[to] {
				rules = append(rules, fmt.Sprintf("allow from org:%s to %s", organisation, to))
			}
		}
	}
	return rules
}

// strictWithAllowRules returns the strict gateways of this organisation that may admit others by local rules.
func (s *Service) strictWithAllowRules() []*record.Record {
	const both = record.Strict | record.HasLocalAllow
	return slices.DeleteFunc(s.signerFacts().members, func(r *record.Record) bool { return r.Capabilities&both != both })
}

// fetchLocalRules asks the gateways of strictWithAllowRules for their rules, as long as the policy needsUpgrade.
func (s *Service) fetchLocalRules(ctx context.Context) {
	if !needsUpgrade(s.cfg.Policies.Current()) {
		return
	}
	for r, settings := range s.askSettings(ctx, s.strictWithAllowRules()) {
		isCut := len(settings) >= maxSettings || slices.ContainsFunc(settings, func(line string) bool { return len(line) >= maxSettingLength })
		if settings != nil && !isCut {
			s.mu.Lock()
			s.fetchedRules[r.ID] = slices.DeleteFunc(settings, func(line string) bool { return !policy.IsLocal(line) })
			s.mu.Unlock()
		}
	}
}

// localRulesOf returns the result of fetchLocalRules for a gateway, or nil.
func (s *Service) localRulesOf(r *record.Record) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fetchedRules[r.ID]
}

// copiedLocalRules returns the signed rules that keep what strict gateways allow by local rules, which the default deny would end.
// A comment stands for the rules that cannot be copied.
func (s *Service) copiedLocalRules(mesh policy.Mesh) (rules []string) {
	for _, r := range s.strictWithAllowRules() {
		at := s.cfg.Policies.PolicyMember(s.member(r))
		opensOtherExit := slices.ContainsFunc(mesh.Members, func(m policy.Member) bool {
			return m.Organisation == at.Organisation && m.Site != at.Site && m.NotInternet != nil && len(m.Default) > 0
		})
		local := s.localRulesOf(r)
		if name := r.Chain.Certificate.Gateway; local == nil {
			rules = append(rules, "# Copy the local allow rules of "+name+" to this place.")
		} else if opensOtherExit && at.NotInternet != nil {
			rules = append(rules, "# The local allow rules of "+name+" for the internet would open the other exits too, and are left out.")
		}
		for _, text := range local {
			for _, line := range mesh.SignedForm(at, text, !opensOtherExit) {
				if !slices.Contains(rules, line) {
					rules = append(rules, line)
				}
			}
		}
	}
	return rules
}

// appendRules appends the rules of the upgrade to an ACL.
func appendRules(acl string, rules []string) string {
	if len(rules) == 0 || endsWithDenial(acl) {
		return acl
	}
	if acl != "" && !strings.HasSuffix(acl, "\n") {
		acl += "\n"
	}
	return acl + "# These organisations could connect before this organisation was closed.\n" + strings.Join(rules, "\n") + "\n"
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
	isStrict := func(r *record.Record) bool { return r.Capabilities&record.Strict != 0 }
	if len(issuers) > 1 && slices.ContainsFunc(s.signerFacts().members, isStrict) {
		return []trust.Signer{slices.MinFunc(issuers, compareAge).Signer}
	}
	return signersOf(issuers)
}

// compareAge sorts the oldest issuer first. It reads only the delegations, so that all issuers get the same order.
// Delegations last equally long, and all but the first of a mesh are backdated.
func compareAge(a, b signerStatus) int {
	x, y := a.issuer.Chain.Delegation, b.issuer.Chain.Delegation
	return cmp.Or(x.NotAfter.Compare(y.NotAfter), y.NotBefore.Compare(x.NotBefore), cmp.Compare(a.Gateway, b.Gateway))
}

// localRulesWait is how long after its start an issuer waits for the answers to fetchLocalRules.
const localRulesWait = time.Minute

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
	if s.unconfirmed() {
		return errors.New("the policy in effect is not confirmed")
	}
	if err := s.cfg.Policies.Missing(); err != nil {
		return err
	}
	isUnknown := func(r *record.Record) bool { return s.localRulesOf(r) == nil }
	if slices.ContainsFunc(s.strictWithAllowRules(), isUnknown) && time.Since(s.changes.started) < localRulesWait {
		return errors.New("the issuer waits for the local rules of a strict gateway")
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

// EnsureDocument signs the upgraded document at once if that is still due, and returns an error if the organisation stays without it.
func (s *Service) EnsureDocument(ctx context.Context) error {
	err := s.upgrade(ctx)
	if !needsUpgrade(s.cfg.Policies.Current()) {
		return nil
	}
	return cmp.Or(err, s.checkSigner(), errors.New("a change of the ACL is in progress"))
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
