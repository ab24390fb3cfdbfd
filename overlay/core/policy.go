package core

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/measure"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// MaxPolicy is the maximum length of an ACL in bytes.
const MaxPolicy = 128 << 10

var (
	// ErrDenied is returned by Mesh.Ping and Mesh.DialContext if the ACL of the destination denies this gateway.
	ErrDenied = measure.ErrDenied

	// ErrInvalidFlow says that a Flow has an unknown protocol, or a port that does not fit the protocol.
	ErrInvalidFlow = acl.ErrInvalidFlow

	// ErrNothingToConfirm says that the ACL was confirmed, replaced or rolled back already, or was set at another issuer.
	ErrNothingToConfirm = acl.ErrNothingToConfirm
)

// Policy is the ACL of an organisation: which sources may open connections to its sites (docs/policy.md). JSON-stable.
//
// An issuer signs the text, and every gateway of the organisation fetches and enforces it. Most other fields show how far
// that rollout has come, as this gateway sees it.
type Policy struct {
	Organisation string    `json:"organisation"`
	Text         string    `json:"text"`
	By           string    `json:"by,omitempty"` // the issuer that signed it; empty if none was ever set
	Time         time.Time `json:"time,omitzero"`
	Behind       []string  `json:"behind,omitempty"`  // other gateways that do not enforce this version yet
	Missing      string    `json:"missing,omitempty"` // why this gateway denies all new connections instead of enforcing Text

	// Pending says that this gateway has Text, and has not installed its rules yet.
	Pending bool `json:"pending,omitempty"`
	// Installing are the gateways of Behind that have Text, and have not installed its rules yet.
	Installing []string `json:"installing,omitempty"`
	// Unenforced are the gateways that forward packets without the deny rules of Text, as with Config.KeepHost.
	Unenforced []string `json:"unenforced,omitempty"`

	// Sites has the organisation to which each site name in an allow rule is bound. The rule does not follow the name to
	// another organisation.
	Sites map[string]string `json:"sites,omitempty"`
	Local []string          `json:"local,omitempty"` // what this gateway enforces beside Text: Config.ACL, and the default of Config.Strict

	// RollbackAt is the deadline of SetPolicyUnconfirmed, at the issuer that has signed Text.
	RollbackAt time.Time `json:"rollbackAt,omitzero"`
	// Unconfirmed says that the issuer named in By will roll Text back unless Text is confirmed at that issuer. Unlike
	// RollbackAt, it is set at every gateway.
	Unconfirmed bool `json:"unconfirmed,omitempty"`

	// DefaultDeny and Signers are those of the Document. Without a Document there are no Signers.
	DefaultDeny bool     `json:"defaultDeny,omitempty"`
	Signers     []string `json:"signers,omitempty"`
	// SigningIssuers are the known issuers that have the key of a signer.
	SigningIssuers []string `json:"signingIssuers,omitempty"`
	// Differing are the gateways with other rules or other signers than this gateway. Down are the gateways of Differing
	// that do not answer.
	Differing []string `json:"differing,omitempty"`
	Down      []string `json:"down,omitempty"`
	// Conflict names a concurrent version that this version has replaced here since the gateway started.
	Conflict string `json:"conflict,omitempty"`

	// Applying says what this issuer is waiting for. It is empty once the issuer has carried out the last Trust.ApplyFile.
	Applying string `json:"applying,omitempty"`
	// ApplyError says which part of that file the issuer has not carried out.
	ApplyError string `json:"applyError,omitempty"`
}

// Flow describes the first packet of a connection. JSON-stable.
type Flow struct {
	From     netip.Addr `json:"from"`
	To       netip.Addr `json:"to"`
	Protocol string     `json:"protocol"`       // tcp, udp, sctp or icmp
	Port     uint16     `json:"port,omitempty"` // destination port
}

// Verdict is the decision of an ACL about a Flow. JSON-stable.
type Verdict struct {
	Allow        bool   `json:"allow"`
	Line         int    `json:"line,omitempty"` // of the matching rule; zero if none matched
	Rule         string `json:"rule"`           // its text, or else the reason for the decision
	Organisation string `json:"organisation"`
	Gateway      string `json:"gateway"` // that evaluated the ACL
}

// Policy returns the ACL of this gateway's organisation.
func (t *Trust) Policy() Policy { return Policy(t.m.acl.Status()) }

// RuleHits is the hit counter of a line of the ACL at one gateway. JSON-stable.
type RuleHits struct {
	Line    int    `json:"line,omitempty"` // zero for a rule that is not of the signed policy
	Rule    string `json:"rule"`
	Packets uint64 `json:"packets"` // counts the first packet of an allowed connection, and every denied packet
}

// PolicyHits returns the counters of all rules that this gateway enforces, in their order. A counter starts with the
// gateway, and again when the number or text of its line changes. Nothing is counted without a deny rule.
func (t *Trust) PolicyHits() ([]RuleHits, error) {
	hits, err := t.m.acl.Hits()
	out := make([]RuleHits, len(hits))
	for i, h := range hits {
		out[i] = RuleHits(h)
	}
	return out, err
}

// CheckACL returns the first syntax error in rules for Config.ACL.
func CheckACL(rules []string) error {
	_, err := policy.ParseLocal("", rules)
	return err
}

// CheckPolicy validates an ACL without applying it. The error lists the syntax errors or the failed tests. The warnings
// list the rules that have no effect in the mesh as it is now. Each message begins with file.
func (t *Trust) CheckPolicy(file, text string) (warnings []string, _ error) {
	return t.CheckPolicyContext(context.Background(), file, text)
}

// CheckPolicyContext is CheckPolicy that ends early with ctx.
func (t *Trust) CheckPolicyContext(ctx context.Context, file, text string) (warnings []string, _ error) {
	return t.m.acl.Check(ctx, file, text)
}

// SetPolicy replaces the ACL of this gateway's organisation, whose gateways enforce it within seconds.
//
// Errors: ErrNotIssuer, ErrNotSigner, ErrClosed, those of CheckPolicy, or the error of the store.
func (t *Trust) SetPolicy(text string) error {
	const noRollback = 0 // the ACL needs no confirmation
	return t.m.acl.Set(text, noRollback)
}

// SetPolicyUnconfirmed is SetPolicy for an ACL that may lock the operator out. Unless ConfirmPolicy is called within
// the given time, this gateway signs the last confirmed ACL again, also after a restart. A later SetPolicy at any
// issuer cancels the rollback. The call fails while the ACL of another issuer is unconfirmed.
func (t *Trust) SetPolicyUnconfirmed(text string, within time.Duration) error {
	if within <= 0 {
		return fmt.Errorf("time to confirm the policy %v: want more than zero", within)
	}
	return t.m.acl.Set(text, within)
}

// ConfirmPolicy cancels the rollback of SetPolicyUnconfirmed. Errors: ErrNothingToConfirm, ErrClosed, or that of the store.
func (t *Trust) ConfirmPolicy() error { return t.m.acl.Confirm() }

// Judge evaluates the ACL for a flow at the gateway of its destination. A gateway of another organisation answers
// only for flows that come from this gateway's organisation.
func (t *Trust) Judge(ctx context.Context, f Flow) (Verdict, error) {
	verdict, err := t.m.acl.Evaluate(ctx, peerapi.Flow(f))
	return Verdict(verdict), err
}

// TryPolicy is Judge with the given ACL in place of the one in effect. It changes nothing, and asks no other gateway.
//
// Errors: the syntax errors of the text, ErrUnknownGateway, and ErrInvalidFlow, also for a destination in another
// organisation.
func (t *Trust) TryPolicy(file, text string, f Flow) (Verdict, error) {
	verdict, err := t.m.acl.Try(file, text, peerapi.Flow(f))
	return Verdict(verdict), err
}

// PolicyBoundaries returns the addresses at which the verdict of an ACL may change. For each prefix in routes or in a
// rule, these are the first address of the prefix and the first address after the prefix. A text with syntax errors
// contributes no addresses.
func PolicyBoundaries(text string, routes ...netip.Prefix) (boundaries []netip.Addr) {
	rules, _ := policy.Parse("", text) // CheckPolicy and TryPolicy report the syntax errors
	prefixes := slices.Clone(routes)
	for _, r := range rules {
		prefixes = append(prefixes, r.From.Prefix, r.To.Prefix)
	}
	for _, p := range prefixes {
		if !p.IsValid() { // this side of the rule names no prefix
			continue
		}
		boundaries = append(boundaries, p.Addr())
		if after := cidr.Last(p).Next(); after.IsValid() {
			boundaries = append(boundaries, after)
		}
	}
	return boundaries
}

// RulesFor returns the allow rules whose source is one of the sites, or lies within one of the prefixes. Each rule
// begins with the number of its line.
func (p Policy) RulesFor(sites []string, prefixes []netip.Prefix) (lines []string) {
	rules, _ := policy.Parse("", p.Text) // a signed text has no errors
	for _, r := range rules {
		if !r.Allow {
			continue
		}
		fromSite := r.From.Site != "" && slices.Contains(sites, r.From.Site)
		if fromSite || cidr.CoveredBy(r.From.Prefix, prefixes) {
			lines = append(lines, r.Place()+": "+r.Text)
		}
	}
	return slices.Compact(lines)
}
