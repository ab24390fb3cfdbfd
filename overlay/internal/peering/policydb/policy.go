package policydb

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// A gateway enforces its local rules, then the signed ACL of its organisation, and then the denials of strict (Rules).
//
// The gateway fails closed: it must not allow a connection only because the current ACL has not arrived. Each record
// advertises the stamp of its gateway's ACL, so a gateway can tell that its own ACL is outdated (Missing). Until
// the current ACL arrives, SignedRules denies new connections.

const (
	// Transit is how long a running gateway keeps enforcing its ACL after an issuer has signed the next ACL, so that
	// an ordinary change refuses no connection that both ACLs allow.
	Transit = 10 * time.Second
)

// Policy is the verified ACL of this gateway's organisation. The zero value means that none was ever received.
type Policy struct {
	trust.Policy
	Source   string            // Text as the operator wrote it
	Sites    map[string]string // policy.File.Sites
	Rules    []policy.Rule     // with the default verdict
	Boundary *policy.Boundary  // the default verdict and the imports; nil without a document
	Conflict string            // describes the concurrent version that this version has replaced in this run, if any

	lost           lostPolicy // a later ACL that this gateway has had and lost
	allowsOutbound bool       // no rule or import can stop a connection to another organisation; false in the zero value
}

// Current returns the current ACL, never nil. Do not change it.
func (s *Store) Current() *Policy { return s.current.Load() }

// localPolicy is what the configuration of this gateway adds before and after the signed ACL.
type localPolicy struct{ before, after []policy.Rule }

// SetLocal sets the rules that precede the signed ACL. With strict, other organisations are denied if no rule matches.
func (s *Store) SetLocal(rules []policy.Rule, strict bool) {
	local := &localPolicy{before: rules}
	if strict {
		local.after = s.StrictRules()
	} else if len(rules) == 0 {
		local = nil
	}
	s.local.Store(local)
}

// StrictRules returns the rules that a strict gateway of this organisation puts last. They deny all other organisations.
func (s *Store) StrictRules() []policy.Rule {
	return policy.DenyOthers(s.OwnOrganisation(), "the gateway is strict")
}

// LocalCapabilities returns the capabilities in this gateway's record that say what it enforces beside the signed ACL.
func (s *Store) LocalCapabilities() record.Capabilities {
	local := s.local.Load()
	if local == nil {
		return 0
	}
	capabilities := record.HasLocalACL
	if local.after != nil {
		capabilities |= record.Strict
	}
	if len(local.before) > 0 {
		capabilities |= record.HasLocalRules
	}
	if slices.ContainsFunc(local.before, func(r policy.Rule) bool { return r.Allow }) {
		capabilities |= record.HasLocalAllow
	}
	return capabilities
}

// Boundary returns the default verdict and the imports of the document, or nil until an issuer has upgraded a policy
// without a document. A new member imports nothing until it has the document.
func (s *Store) Boundary() *policy.Boundary {
	p := s.Current()
	if p.Raw == nil && (s.awaited || s.cfg.Self.Awaits(state.FileSignerLists)) {
		return new(policy.Closed())
	}
	return p.Boundary
}

// Disowned reports whether the key that signed a policy is revoked, or is missing from the signers of the organisation's
// document. Any policy of a signer replaces such a policy, even an older policy.
func (s *Store) Disowned(p *Policy) bool {
	return p.Raw != nil && s.cfg.Signers.Own().Excludes(p.Delegation.IssuingKey())
}

// OwnOrganisation returns the name of this gateway's organisation.
func (s *Store) OwnOrganisation() string {
	return cmp.Or(s.cfg.Self.Chain().Delegation.Organisation, s.cfg.Self.Root.Genesis.Name)
}

// Rules returns all rules that this gateway enforces.
func (s *Store) Rules() []policy.Rule { return s.WithLocalRules(s.SignedRules()) }

// RulesVersion identifies the signed ACL and the local rules. Comparable.
type RulesVersion struct {
	signed *Policy
	local  *localPolicy
}

// RulesVersion returns the current version.
func (s *Store) RulesVersion() RulesVersion {
	return RulesVersion{s.Current(), s.local.Load()}
}

// QueryDigest identifies the rules that decide who may query the DNS servers of this site. Most changes of the ACL keep it.
func (s *Store) QueryDigest() string {
	self := policy.Member{Organisation: s.OwnOrganisation(), Site: s.cfg.Self.Certificate().Site}
	foreigners := slices.ContainsFunc(s.cfg.Records.All(), func(r *record.Record) bool { return !s.cfg.Records.SameOrganisation(r) })
	var b []byte
	for _, r := range policy.QueryRules(self, s.Current().Rules, foreigners) {
		b = fmt.Appendln(b, r.Allow, r.From, r.To)
	}
	if local := s.local.Load(); local != nil {
		for _, r := range slices.Concat(local.before, local.after) {
			b = fmt.Appendln(b, r.Text)
		}
	}
	sum := trust.Hash("rules", b)
	return fmt.Sprintf("%x", sum[:8])
}

// SetEnforced notes the version whose rules and imports the data path has, and reports whether the version is new.
func (s *Store) SetEnforced(v RulesVersion) (changed bool) {
	before := s.enforced.Swap(&v)
	return before == nil || *before != v
}

// Enforces reports whether the data path has the signed ACL with a stamp. A gateway begins with its stored ACL.
// Enforces therefore returns true before the first SetEnforced.
func (s *Store) Enforces(stamp trust.PolicyStamp) bool {
	v := s.enforced.Load()
	return v == nil || v.signed.Stamp == stamp
}

// Pending is the text of the rule that denies everything until the ACL has arrived. Peers read it in verdicts.
const Pending = "the policy has not arrived yet"

// SignedRules returns the rules of the organisation. While Missing returns an error, the result has denials:
//   - If the current ACL has yet to arrive, the rules deny all new connections. Established connections keep the verdicts
//     of the previous ACL.
//   - If this gateway has had an ACL and has lost it, the rules deny everything that the lost ACL may have denied, even
//     on established connections.
func (s *Store) SignedRules() []policy.Rule {
	have := s.Current()
	err := s.Missing()
	switch {
	case err == nil:
		return have.Rules
	case have.lost.Stamp != trust.PolicyStamp{}, errors.Is(err, errPolicyDamaged):
		// A Rule denies unless Allow is set, and its zero fields match any inbound connection. DNS needs a rule of its own.
		denials := []policy.Rule{{Text: Pending}, {Text: Pending, To: policy.Who{DNS: true}}}
		if !have.lost.AllowsOutbound {
			denials = append(denials, policy.Rule{Text: Pending, Outbound: true})
		}
		return denials
	}
	pending := []policy.Rule{{Text: Pending, NewOnly: true}}
	if have.Raw == nil && !errors.Is(err, errNoOwnGateway) { // The missing policy may have outbound rules.
		pending = append(pending, policy.Rule{Text: Pending, NewOnly: true, Outbound: true})
	}
	return slices.Concat(pending, have.Rules)
}

// WithLocalRules returns the rules that this gateway would enforce with the given signed rules. A local rule cannot allow
// what the signed rules deny.
func (s *Store) WithLocalRules(signed []policy.Rule) []policy.Rule {
	local := s.local.Load()
	if local == nil {
		return signed
	}
	before := local.before
	if s.LocalCapabilities()&record.HasLocalAllow != 0 {
		var members []policy.Member
		for _, r := range s.cfg.Records.Members() {
			members = append(members, s.PolicyMember(site.MemberOf(r)))
		}
		self := policy.Member{Organisation: s.OwnOrganisation(), Site: s.cfg.Self.Certificate().Site}
		before = policy.Narrow(before, signed, self, members) // The local rules keep only what the signed rules allow too.
	}
	return slices.Concat(before, signed, local.after)
}

// PolicyMember converts a member to the form against which package policy matches rules.
func (s *Store) PolicyMember(m site.Member) policy.Member {
	out := policy.Member{
		Organisation: cmp.Or(m.Site.Organisation, s.cfg.Self.Root.Genesis.Name), Site: m.Site.Name, Standalone: m.Standalone,
		Prefixes: slices.Concat(m.Granted, []netip.Prefix{cidr.Host(m.Overlay)}), Overlay: m.Overlay, Granted: m.Granted, Key: m.PoolKey,
	}
	for _, a := range m.Attached {
		out.Attached = append(out.Attached, a.Prefix)
	}
	out.OwnClients = m.Clients
	out.Clients = slices.Clip(m.Clients)
	if len(m.Attached) > 0 || m.ID == s.cfg.Self.ID { // The packets of a client may pass through either gateway of a pair.
		for _, r := range s.cfg.Records.All() {
			if len(r.Clients) > 0 && r.ID != m.ID && !r.Left && site.Of(r.Chain) == m.Site {
				out.Clients = append(out.Clients, r.Clients...)
			}
		}
	}
	if m.Exit != 0 { // The member is an exit to the internet. Private addresses and its own grants may be at its site instead.
		out.NotInternet = cidr.Normalize(slices.Concat(site.Private, m.Granted))
	}
	return out
}

var (
	errNoOwnGateway  = errors.New("no other gateway of this organisation is known yet")
	errPolicyDamaged = errors.New("the stored policy is damaged or has disappeared")
)

// Missing returns why this gateway must assume that its ACL is not the organisation's current ACL, or nil.
func (s *Store) Missing() error {
	have := s.Current()
	if have.Raw == nil && s.cfg.Self.Awaits(state.FilePolicy) {
		return errPolicyDamaged
	}
	if lost := have.lost.Stamp; lost != (trust.PolicyStamp{}) {
		return fmt.Errorf("this gateway had the policy of %s before its state was restored from an older backup", formatTime(lost.Time()))
	}
	if have.Raw == nil && s.awaited {
		return errors.New("the document of this organisation has not arrived yet")
	}
	return s.missingByRecords(have)
}

// missingByRecords is the part of Missing that compares have with the ACLs that the records advertise.
//
// Any member can advertise any stamp, so normally only the issuers that may sign the ACL count. A gateway that has no ACL
// and knows no such issuer has two further reasons to wait:
//   - Another member of its organisation advertises an ACL.
//   - It knows only gateways of other organisations, and so cannot tell whether its own organisation has an ACL.
func (s *Store) missingByRecords(have *Policy) error {
	var knowsIssuer, knowsOwnGateway, knowsForeignGateway bool
	var holder *record.Record // a member of this organisation that has an ACL, while this gateway has none
	for _, r := range s.cfg.Records.All() {
		switch {
		case !s.cfg.Records.SameOrganisation(r):
			knowsForeignGateway = true
		case s.cfg.Records.IsIssuer(r) && s.cfg.Signers.MaySign(r.Chain.Delegation):
			knowsIssuer = true
			if s.replacesRules(r, have) {
				return fmt.Errorf("issuer %s has another one, of %s", r.Chain.Certificate.Gateway, formatTime(r.Policy.Time()))
			}
		case r.ID != s.cfg.Self.ID || r.Issues: // This gateway's own record counts only if this gateway is an issuer.
			knowsOwnGateway = true
			if have.Raw == nil && r.Policy.After(have.Stamp) && !s.cfg.Revocations.Revoked(r.Chain) {
				holder = r
			}
		}
	}
	switch {
	case have.Raw != nil || knowsIssuer:
		return nil
	case holder != nil:
		return fmt.Errorf("%s has one, of %s", holder.Chain.Certificate.Gateway, formatTime(holder.Policy.Time()))
	case knowsForeignGateway && !knowsOwnGateway:
		return errNoOwnGateway
	}
	return nil
}

// replacesRules reports whether an issuer has a later ACL with other rules that this gateway should have by now.
func (s *Store) replacesRules(issuer *record.Record, have *Policy) bool {
	isOther := issuer.Policy.After(have.Stamp) && !issuer.Policy.SameText(have.Stamp)
	return isOther && !s.inTransit(issuer.Policy)
}

// inTransit reports whether an ACL was signed during this run, and less than Transit ago.
func (s *Store) inTransit(stamp trust.PolicyStamp) bool {
	return stamp.Time().After(s.loaded) && s.cfg.Self.Now().Sub(stamp.Time()).Abs() < Transit
}

// Offer verifies a signed ACL and, if that ACL is newer, makes it the current ACL. A restriction must not wait for
// the disk, so the ACL takes effect even if the write fails, and the write is then retried.
func (s *Store) Offer(raw []byte) error { return s.accept(raw, false) }

// OfferOwn is Offer for an ACL that an operator has just set. The ACL takes effect only if the write succeeds.
func (s *Store) OfferOwn(raw []byte) error { return s.accept(raw, true) }

// accept implements Offer, or OfferOwn if storeFirst is set. The new ACL must be of the current epoch, and
// must pass checkSigner. It must also be later than the current ACL, unless the current ACL is Disowned.
func (s *Store) accept(raw []byte, storeFirst bool) error {
	p, err := s.verify(raw)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	have := s.Current()
	oldEpoch := p.Delegation.Epoch < s.cfg.Self.Root.Epoch()
	isLater := p.Stamp.After(have.Stamp)
	switch {
	case oldEpoch, !isLater && !s.Disowned(have):
		return fmt.Errorf("an old policy, of %s", formatTime(p.Time))
	case s.missedByRecovery(have, p) && !s.Disowned(have):
		// p has the higher stamp only because it was signed again in the new epoch. Its rules are older than the current rules.
		return fmt.Errorf("an old policy, of %s: a recovery has missed that of %s", formatTime(p.Time), formatTime(have.Time))
	}
	if err := s.checkSigner(p, s.Current()); err != nil {
		return err
	}
	files := []state.File{{Name: state.FilePolicy, Data: raw}}
	lost := s.Current().lost
	p.lost = s.stillLost(lost, p)
	if s.Current().Stamp.After(p.Stamp) { // An earlier ACL replaces a Disowned ACL.
		p.lost.Discarded = s.cfg.Self.Now()
	}
	if p.lost != lost {
		files = append(files, p.lost.file())
	}
	if !storeFirst {
		_ = s.cfg.Self.SaveOrRetry(files...) // The status warns until the files are written.
	} else if err := s.cfg.Self.SaveSigned(files...); err != nil {
		return err
	}
	p.Conflict = s.describeConflict(s.Current(), p)
	s.current.Store(p)
	s.cfg.Self.Restored(state.FilePolicy)
	s.audit(p)
	return nil
}

// Missed returns the ACL in raw, and true, if a recovery has missed that ACL and an issuer may sign it again.
// A recovery signs the ACL that it knows again, under the new root CA key. If another gateway has a later ACL of the old
// epoch, the recovery has missed that later ACL. The missed ACL counts only while its epoch is still honoured.
func (s *Store) Missed(raw []byte) (trust.Policy, bool) {
	p, err := s.verify(raw)
	if err != nil || !s.cfg.Signers.MaySign(p.Delegation) {
		return trust.Policy{}, false
	}
	if !s.missedByRecovery(p, s.Current()) || !s.cfg.Self.Root.Honoured(p.Delegation.Epoch, s.cfg.Self.Now()) {
		return trust.Policy{}, false
	}
	return p.Policy, true
}

// missedByRecovery reports whether p is an ACL of an old epoch that a recovery has missed: the recovery has signed the
// older ACL kept again instead. An ACL whose key was declared stolen does not count as missed.
func (s *Store) missedByRecovery(p, kept *Policy) bool {
	if !s.cfg.Self.Root.MissedPolicy(p.Stamp, kept.Stamp) {
		return false
	}
	// Revoked needs a whole chain, so the delegation of p is paired with this gateway's own certificate.
	return !s.cfg.Revocations.Revoked(trust.Chain{Delegation: p.Delegation, Certificate: s.cfg.Self.Certificate()})
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// verify checks that an issuer of this organisation has signed an ACL, and parses the rules.
func (s *Store) verify(raw []byte) (*Policy, error) {
	p, err := s.cfg.Self.Root.VerifyPolicy(raw)
	if err != nil {
		return nil, err
	}
	if !p.Delegation.SameOrganisation(s.cfg.Self.Chain().Delegation) {
		return nil, errors.New("policy of another organisation")
	}
	signed, boundary := policy.CutBoundary(p.Text, s.OwnOrganisation())
	file, err := policy.ParseSigned("policy", signed)
	if err != nil {
		return nil, err
	}
	rules := slices.Concat(file.Rules, boundary.Rules(s.OwnOrganisation()))
	out := &Policy{Policy: p, Source: file.Text, Sites: file.Sites, Rules: rules, Boundary: boundary}
	out.allowsOutbound = !out.limitsOutbound()
	return out, nil
}

// load reads the stored ACL and the note of a lost ACL.
func (s *Store) load() error {
	p, errPolicy := s.read()
	errLost := state.LoadJSON(s.cfg.Self.Store, fileLostPolicy, &p.lost)
	s.current.Store(p)
	s.loaded = s.cfg.Self.Now()
	s.awaited = s.cfg.Signers.Own().HasDocument()
	if p.Raw != nil { // The operator may have restored the file.
		s.cfg.Self.Restored(state.FilePolicy)
	}
	return errors.Join(s.cfg.Self.Tolerate(state.FilePolicy, errPolicy), s.cfg.Self.Tolerate(fileLostPolicy, errLost))
}

// read returns the stored ACL. It returns the zero Policy if the store has no ACL, and also with an error.
func (s *Store) read() (*Policy, error) {
	raw, err := s.cfg.Self.Store.Load(state.FilePolicy)
	if errors.Is(err, fs.ErrNotExist) {
		return new(Policy), nil
	}
	if err != nil {
		return new(Policy), err
	}
	p, err := s.verify(raw)
	if err != nil {
		return new(Policy), fmt.Errorf("%s: %w: %w", state.FilePolicy, err, state.ErrCorrupt)
	}
	return p, nil
}
