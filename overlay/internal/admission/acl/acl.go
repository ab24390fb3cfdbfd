package acl

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	// syncPause is the pause after each pass of Run. The triggers that arrive during the pause share the next pass.
	syncPause = 200 * time.Millisecond
	// fetchTries is how many peers one pass asks, because a peer may advertise a version that it does not have.
	fetchTries = 3
)

var errOtherOrganisation = errors.New("that is the policy of another organisation")

// Listener receives the changes of the ACL. overlay/wiring.go implements it.
type Listener interface {
	// PolicyChanged reports that the registry may have a new ACL, to be enforced and advertised in the own record.
	PolicyChanged()
}

// Reconciler is the part of reconcile.Reconciler that knows the routes and enforces the ACL.
type Reconciler interface {
	Filter(acl []policy.Rule, senders []policy.Member) policy.Filter
	ForwardsPort(policy.Flow) (bool, error)
	Owner(netip.Addr) (trust.GatewayID, bool)
	Site() *site.Model
	Desired() engine.Desired
	Trigger()
}

// Host is the part of router.Host that knows the state of nftables.
type Host interface {
	CountHits() error
	Unenforced() error
}

// Config has the dependencies of a Service.
type Config struct {
	Self       *state.Identity
	Report     *telemetry.Reporter
	Registry   *peers.Registry
	Peers      *peers.Table
	API        *peerapi.API
	Reconciler Reconciler
	Host       Host
	Meter      *Meter
	Strict     bool // overlay.Config.Strict
	Membership *membership.Service
	Listener   Listener
	Stopped    <-chan struct{} // closed when the mesh has ended
}

// Service keeps the ACL of this gateway current. Safe for concurrent use.
type Service struct {
	cfg      Config
	trigger  loop.Trigger                   // wakes Run
	compared map[trust.GatewayID]comparison // the state at the last fetch of each peer's signer lists; only Run uses the map

	changes  changes
	attached atomic.Pointer[func() []string] // describes the attached peers of this gateway; see SetAttachedDescriber

	loadTrial sync.Once             // reads trial from the store at the first use
	trial     atomic.Pointer[trial] // as in the store; changed under Membership.HoldKeys

	mu    sync.Mutex    // guards local
	local []policy.Rule // the rules from this gateway's configuration; see SetLocal
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, trigger: loop.NewTrigger(), compared: make(map[trust.GatewayID]comparison),
		changes: changes{trigger: loop.NewTrigger(), started: time.Now()},
	}
}

// Trigger reports that a peer may have a newer ACL, or that this gateway's certificate has changed.
func (s *Service) Trigger() { s.trigger.Fire() }

// Status is overlay.Policy.
type Status struct {
	Organisation    string
	Text            string
	By              string
	Time            time.Time
	Behind          []string
	TooOld          []string
	Missing         string
	Pending         bool
	Installing      []string
	Unenforced      []string
	Sites           map[string]string
	Local           []string
	RollbackAt      time.Time
	Unconfirmed     bool
	DefaultDeny     bool
	Signers         []string
	SigningIssuers  []string
	Differing       []string
	Down            []string
	KeepRevokedKeys []string
	Conflict        string
	Applying        string
	ApplyError      string
}

// Status returns the current ACL and the gateways of the organisation that do not enforce it.
func (s *Service) Status() Status {
	registry := s.cfg.Registry
	p := registry.Policy()
	out := Status{
		Organisation: registry.OwnOrganisation(),
		Text:         p.Source,
		By:           p.By,
		Time:         p.Time,
		Sites:        maps.Clone(p.Sites),
		Conflict:     p.Conflict,
	}
	for _, r := range registry.WithLocalRules(nil) {
		out.Local = append(out.Local, textWithVerdict(r))
	}
	out.Local = slices.Compact(out.Local)
	if t, open := s.openTrial(); open {
		out.RollbackAt = t.Deadline
	}
	out.Unconfirmed = !out.RollbackAt.IsZero() || s.unconfirmedElsewhere()
	if err := registry.PolicyMissing(); err != nil {
		out.Missing = err.Error()
	}
	for _, r := range registry.Members() {
		switch name := r.Chain.Certificate.Gateway; {
		case r.ID == s.cfg.Self.ID, !registry.SameOrganisation(r): // Only the other gateways of this organisation are listed.
		case r.Capabilities&record.EnforcesACL == 0:
			out.TooOld = append(out.TooOld, name)
		case p.Stamp.After(r.Policy):
			out.Behind = append(out.Behind, name)
		case r.Capabilities&record.PolicyNotInForce != 0:
			out.Behind = append(out.Behind, name)
			out.Installing = append(out.Installing, name)
		}
	}
	out.Pending = !registry.Enforces(p.Stamp)
	if deniesTraffic(p.Rules) {
		out.Unenforced = s.unfiltered()
	}
	s.addDocumentStatus(&out)
	out.Applying, out.ApplyError = s.progress()
	return out
}

// deniesTraffic reports whether any rule denies packets. A rule for DNS queries does not count.
func deniesTraffic(rules []policy.Rule) bool {
	return slices.ContainsFunc(rules, func(r policy.Rule) bool { return !r.Allow && !r.To.DNS })
}

// unfiltered returns the gateways of this organisation that forward packets without an ACL.
func (s *Service) unfiltered() []string {
	return peers.Names(slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return !s.cfg.Registry.SameOrganisation(r) || !s.isUnfiltered(r)
	}))
}

// isUnfiltered reports whether a gateway forwards packets without an ACL. For this gateway, the host is asked directly.
func (s *Service) isUnfiltered(r *record.Record) bool {
	if r.ID == s.cfg.Self.ID {
		return s.cfg.Host.Unenforced() != nil
	}
	return r.Capabilities&record.Unfiltered != 0
}

// textWithVerdict describes a local rule or a default rule. The text of a default rule has only the condition.
func textWithVerdict(r policy.Rule) string {
	switch {
	case policy.IsLocal(r.Text):
		return r.Text
	case r.Allow:
		return "allow: " + r.Text
	}
	return "deny: " + r.Text
}

// addDocumentStatus sets the fields of a Status that concern the document: the default verdict, the signers, the gateways
// that accept revoked keys, and the gateways whose rules or signers differ from those here.
func (s *Service) addDocumentStatus(out *Status) {
	registry := s.cfg.Registry
	p := registry.Policy()
	list := registry.SignerList()
	digest := list.Digest()
	out.DefaultDeny = p.Boundary != nil && p.Boundary.Deny
	for _, signer := range list.Active() {
		out.Signers = append(out.Signers, signer.Gateway)
	}
	out.Signers = slices.Compact(out.Signers)
	out.SigningIssuers = peers.Names(s.signingIssuers())
	for _, r := range registry.Members() {
		name := r.Chain.Certificate.Gateway
		follows := r.Capabilities&record.FollowsDocument != 0
		if !follows {
			out.KeepRevokedKeys = append(out.KeepRevokedKeys, name)
		}
		sameSigners := !follows || r.Signers.Own == digest
		same := r.Policy.SameText(p.Stamp) && sameSigners
		if same || r.ID == s.cfg.Self.ID {
			continue
		}
		sharesPolicy := registry.SameOrganisation(r) && r.Capabilities&record.EnforcesACL != 0
		if !sharesPolicy {
			continue
		}
		out.Differing = append(out.Differing, name)
		if !s.cfg.Peers.Alive(r.ID) {
			out.Down = append(out.Down, name)
		}
	}
}

// mesh returns the members that a policy is checked against.
func (s *Service) mesh() policy.Mesh {
	m := policy.Mesh{Organisation: s.cfg.Registry.OwnOrganisation(), Internet: site.Internet}
	m.Ranges = make(map[string][]netip.Prefix)
	for _, r := range s.cfg.Registry.MembersOfAllSites() {
		if d := r.Chain.Delegation; d.Organisation != "" {
			m.Ranges[d.Organisation] = d.Ranges
		}
		described := s.member(r)
		member := s.cfg.Registry.PolicyMember(described)
		member.Gateway = r.Chain.Certificate.Gateway
		member.Announced = described.Announced
		member.Domains = r.Chain.Certificate.Domains
		member.Default = s.strictRulesOf(r)
		m.Members = append(m.Members, member)
	}
	return m
}

// strictRulesOf returns the default rules that a gateway enforces because it is strict, or nil if it is not strict.
func (s *Service) strictRulesOf(r *record.Record) []policy.Rule {
	if r.Capabilities&record.Strict == 0 {
		return nil
	}
	return s.cfg.Registry.StrictRules()
}

// parse reads an ACL, and binds its site names to organisations and its prefixes to holders.
// A site keeps the organisation that the current ACL has bound it to. The exception is a site whose organisation the
// operator wrote in the current ACL. If the new text omits that organisation, the site is bound to its present owner in mesh.
func (s *Service) parse(source declared.Source, text string, mesh policy.Mesh) (*policy.File, error) {
	f, err := source.Parse(plaintext.Typed(text))
	if err != nil {
		return nil, err
	}
	owners := make(map[string]string)
	for _, m := range mesh.Members {
		owners[m.Site] = m.Organisation
	}
	current := s.cfg.Registry.Policy()
	bound := maps.Clone(current.Sites)
	if written, err := policy.ParseFile("", current.Source); err == nil {
		maps.DeleteFunc(bound, func(site, _ string) bool { return written.Sites[site] != "" })
	}
	f.Bind(func(site string) string { return cmp.Or(bound[site], owners[site]) })
	s.bindPrefixes(f, mesh)
	return f, nil
}

// Check returns the syntax errors and failed tests of an ACL, and warnings about rules without effect.
func (s *Service) Check(ctx context.Context, file, text string) (warnings []string, err error) {
	_, warnings, err = s.check(ctx, declared.Source{File: file, ACLLine: 1}, text, s.cfg.Registry.Boundary(), nil)
	return warnings, err
}

// check parses an ACL, runs its tests under a boundary, and returns the text to be signed and the warnings.
// members is Options.Members: the members that the organisation will have, or nil for the members that the ledger admits.
func (s *Service) check(
	ctx context.Context, source declared.Source, text string, boundary *policy.Boundary, members []Member,
) (signed string, warnings []string, _ error) {
	mesh := s.declaredMesh(members)
	f, err := s.parse(source, text, mesh)
	if err != nil {
		return "", nil, err
	}
	file := f.Name
	if members == nil {
		mesh = s.admittedMesh()
	}
	if warnings, err = f.Check(ctx, withBoundary(mesh, boundary)); err != nil {
		return "", warnings, err
	}
	hasText := strings.TrimSpace(text) != ""
	deniesByDefault := boundary != nil && boundary.Deny
	if hasText && !deniesByDefault && !(policy.Filter{Rules: f.Rules}).Denies() {
		warnings = append(warnings,
			file+`: no rule denies anything, so only gateways with "strict: true" restrict connections; end with: deny from any to any`)
	}
	warnings = append(warnings, s.olderGatewayWarnings(f)...)
	if names := s.unfiltered(); len(names) > 0 && (deniesTraffic(f.Rules) || deniesByDefault) {
		warnings = append(warnings, file+": these gateways enforce no ACL, "+
			"so the rules do not protect their sites: "+strings.Join(names, ", "))
	}
	signed, err = f.Signed()
	if err == nil {
		signed, err = boundary.Append(signed, s.cfg.Registry.OwnOrganisation())
	}
	return signed, warnings, err
}

// SetLocal replaces the rules that precede the signed ACL.
func (s *Service) SetLocal(lines []string) error {
	rules, err := policy.ParseLocal(s.cfg.Registry.OwnOrganisation(), lines)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.local, rules) {
		s.cfg.Report.Audit(telemetry.Policy, s.cfg.Self.Certificate().Gateway, "", "its %d local rules are in effect (SHA-256 %x)",
			len(lines), sha256.Sum256([]byte(strings.Join(lines, "\n"))))
	}
	s.local = rules
	s.cfg.Registry.SetLocalPolicy(rules, s.cfg.Strict)
	s.Trigger()
	return nil
}

// checkLocal returns an error for the first local rule that has no effect in the mesh as it is now.
func (s *Service) checkLocal() error {
	s.mu.Lock()
	local := s.local
	s.mu.Unlock()
	if len(local) == 0 {
		return nil
	}
	var sharing []policy.Member // this gateway, and the gateways on its LAN
	for member := range s.cfg.Reconciler.Site().Members {
		if self := s.cfg.Reconciler.Site().Self; member.ID == self.ID || self.SharesLAN(member.Placement) {
			sharing = append(sharing, s.cfg.Registry.PolicyMember(*member))
		}
	}
	warnings := s.mesh().LocalWarnings(local, sharing)
	if len(warnings) == 0 {
		return nil
	}
	first := slices.Min(slices.Collect(maps.Keys(warnings)))
	return fmt.Errorf("%s: %s", local[first].Place(), warnings[first])
}

// Set signs a new ACL and puts it into effect. Only an issuer can call Set. If confirmWithin is not zero, the issuer
// rolls the ACL back unless Confirm is called within that time.
func (s *Service) Set(text string, confirmWithin time.Duration) error {
	defer s.cfg.Membership.HoldKeys()() // The lock also ensures that concurrent calls sign versions with increasing times.
	if err := s.checkSigner(); err != nil {
		return err
	}
	if err := s.cfg.Registry.PolicyMissing(); err != nil && s.cfg.Registry.SignerList().HasDocument() {
		return fmt.Errorf("the default and the imports here may be outdated, so use meshd apply: %w", err)
	}
	signed, _, err := s.check(context.Background(), declared.Source{File: "policy", ACLLine: 1}, text, s.cfg.Registry.Boundary(), nil)
	if err != nil {
		return err
	}
	return s.replace(signed, confirmWithin)
}

// replace signs the result of check as the latest policy. The caller holds the keys.
func (s *Service) replace(signed string, confirmWithin time.Duration) error {
	if err := s.checkNotApplying(); err != nil {
		return err
	}
	defer s.changes.trigger.Fire() // a later policy ends a trial
	next := s.nextPolicy(signed, nil)
	if confirmWithin != 0 {
		return s.signOnTrial(next, confirmWithin)
	}
	return s.sign(next, s.cfg.Registry.StorePolicy)
}

// nextPolicy returns the unsigned next policy, whose text is a result of check. Its time is later than that of the current
// policy, and than that of each policy that a signer advertises. revoked are the keys that are about to be revoked,
// which do not count as signers.
func (s *Service) nextPolicy(signed string, revoked []trust.IssuingKey) trust.Policy {
	isSigner := func(d *trust.Delegation) bool {
		return !s.cfg.Registry.SignerList().Excludes(d.IssuingKey()) && !slices.Contains(revoked, d.IssuingKey())
	}
	var last time.Time
	current := s.cfg.Registry.Policy()
	// The key of a former signer may be stolen, and may have signed a policy with the latest possible time.
	hasUntrustedTime := current.Raw != nil && !isSigner(current.Delegation) && s.isInFuture(current)
	if !hasUntrustedTime {
		last = current.Time
	}
	// The advertised stamps count, so that the next policy also replaces a version that no gateway can fetch any more.
	for _, r := range s.cfg.Registry.Issuers() {
		if isSigner(r.Chain.Delegation) && r.Policy != current.Stamp && r.Policy.Epoch() == s.cfg.Self.Root.Epoch() {
			last = state.Latest(last, r.Policy.Time())
		}
	}
	return trust.Policy{
		Text: signed,
		By:   s.cfg.Self.Certificate().Gateway,
		Time: state.Latest(s.cfg.Self.Now(), last.Add(time.Second)).Truncate(time.Second),
	}
}

// sign signs a policy as the successor of the current policy, and passes the result to accept.
// accept is Registry.StorePolicy if the policy must be on disk before it takes effect, and otherwise Registry.OfferPolicy.
func (s *Service) sign(next trust.Policy, accept func(raw []byte) error) error {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return ca.ErrNotIssuer
	}
	next.Replaces = s.cfg.Registry.Policy().History()
	raw, err := issuer.SignPolicy(next)
	if err != nil {
		return err
	}
	defer s.cfg.Listener.PolicyChanged()
	return accept(raw)
}

// Run fetches the signer lists and the ACL from peers whose records advertise newer versions, until ctx ends.
// Each pass also updates the warnings about the ACL. Without a trigger, the passes follow with exponential backoff.
func (s *Service) Run(ctx context.Context) error {
	denying := false // the gateway denies all new connections, because it lacks the current policy
	triggered := time.Now()
	for backoff := time.Second; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-s.trigger:
			backoff = time.Second
			triggered = time.Now()
		case <-time.After(backoff):
			backoff = min(2*backoff, loop.Upkeep)
		}
		s.syncSigners(ctx)
		err := s.updatePolicy(ctx)
		// The gateway must fail closed when PolicyTransit ends. Until then, a failed fetch does not raise the backoff.
		if err != nil && time.Since(triggered) < peers.PolicyTransit {
			backoff = time.Second
		}
		s.cfg.Report.WarnIf("policy", "the policy here may not be the newest", err)
		s.cfg.Report.WarnIf("policy signers", "the ACL does not follow the list of its signers", s.cfg.Registry.CheckSigners())
		s.warnOfSigners()
		s.changes.trigger.Fire() // a fetched policy ends a trial
		s.cfg.Report.WarnIf("local rules", "a rule in acl has no effect", s.checkLocal())
		missing := s.cfg.Registry.PolicyMissing()
		s.cfg.Report.WarnIf("policy missing", "all new connections from the mesh are denied until this gateway has the current policy "+
			"(bring back a gateway that has it, or run meshd policy set on an issuer that this gateway accepts)", missing)
		if mustDeny := missing != nil; mustDeny != denying {
			denying = mustDeny
			s.cfg.Reconciler.Trigger()
		}
		s.reportRollbacks(ctx)
		loop.Sleep(ctx, syncPause)
	}
}

// updatePolicy fetches the policy from a live gateway of this organisation that advertises a policy which replaces the
// current policy. If the current policy was signed under a replaced root CA key, a signer signs that policy again instead.
func (s *Service) updatePolicy(ctx context.Context) (err error) {
	current := s.cfg.Registry.Policy().Policy
	root := s.cfg.Self.Root
	isSigner := s.checkSigner() == nil
	disowned := s.cfg.Registry.Disowned(s.cfg.Registry.Policy())
	underReplacedRoot := current.Raw != nil && current.Delegation.Epoch < root.Epoch()
	if underReplacedRoot && isSigner && !disowned {
		// Gateways refuse an ACL that was signed under a replaced root CA, so sign it again.
		if current.Time.After(s.cfg.Self.Now()) { // an attacker with the old key may have set the latest possible time
			current.Time = s.cfg.Self.Now()
		}
		defer s.Trigger()
		return s.sign(current, s.cfg.Registry.OfferPolicy)
	}
	ahead := slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		newer := r.Policy.After(current.Stamp)
		missedByRecovery := !newer && isSigner && root.MissedPolicy(r.Policy, current.Stamp)
		replacesDisowned := disowned && r.Policy != current.Stamp && r.Policy != trust.PolicyStamp{}
		isAhead := newer || missedByRecovery || replacesDisowned
		return !isAhead || !s.cfg.Registry.SameOrganisation(r) || !s.cfg.Peers.Alive(r.ID)
	})
	for _, r := range peers.Sample(ahead, fetchTries) {
		if err = s.fetch(ctx, r); err == nil {
			s.cfg.Listener.PolicyChanged()
			s.Trigger()
			break
		}
	}
	return err
}

// fetch asks a peer for its policy, and puts that policy into effect. A policy that is refused is counted and reported.
func (s *Service) fetch(ctx context.Context, from *record.Record) error {
	ctx, cancel := context.WithTimeout(ctx, 5*peerapi.Timeout)
	defer cancel()
	name := from.Chain.Certificate.Gateway
	resp, err := s.cfg.API.Ask(ctx, from.ID, peerapi.Request{Op: peerapi.OpPolicy})
	if err == nil {
		if err = s.accept(resp.Object); err == nil {
			return nil
		}
		s.cfg.Report.Count("policy.refused")
		s.cfg.Report.Refuse(name, "%v", err)
	}
	return fmt.Errorf("from %s: %w", name, err)
}

// accept puts a fetched policy into effect. The registry refuses a policy of a replaced root CA key.
// If the recovery of the root CA has kept an earlier policy in place of such a policy, a signer signs the missed policy again.
func (s *Service) accept(raw []byte) error {
	err := s.cfg.Registry.OfferPolicy(raw)
	if err == nil || s.checkSigner() != nil {
		return err
	}
	defer s.cfg.Membership.HoldKeys()() // a recovery that is still running may declare the old keys stolen
	if missed, ok := s.cfg.Registry.MissedPolicy(raw); ok {
		return s.sign(missed, s.cfg.Registry.OfferPolicy)
	}
	return err
}

// HandlePolicy answers peerapi.OpPolicy, for gateways of this organisation only.
func (s *Service) HandlePolicy(_ context.Context, from trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) error {
	if r, ok := s.cfg.Registry.Get(from); !ok || !s.cfg.Registry.SameOrganisation(r) {
		s.cfg.Report.Count("api.refused")
		return errOtherOrganisation
	}
	resp.Object = s.cfg.Registry.Policy().Raw
	return nil
}
