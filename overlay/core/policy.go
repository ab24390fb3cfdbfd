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
)

// MaxPolicy is the maximum length of an ACL in bytes.
const MaxPolicy = policy.MaxText

var (
	// ErrDenied is returned by Mesh.Ping and Mesh.DialContext if the ACL of the destination denies this gateway.
	ErrDenied = measure.ErrDenied

	// ErrInvalidFlow says that a Flow has an unknown protocol, or a port that does not fit the protocol.
	ErrInvalidFlow = acl.ErrInvalidFlow

	// ErrNothingToConfirm says that the ACL was confirmed, replaced or rolled back already, or was set at another issuer.
	ErrNothingToConfirm = acl.ErrNothingToConfirm
)

// Policy returns the ACL of this gateway's organisation.
func (t *Trust) Policy() Policy { return t.m.acl.Status() }

// PolicyHits returns the counters of all rules that this gateway enforces, in their order. A counter starts with the
// gateway, and again when the number or text of its line changes. Nothing is counted without a deny rule.
func (t *Trust) PolicyHits() ([]RuleHits, error) {
	hits, err := t.m.acl.Hits()
	return append([]RuleHits{}, hits...), err // never nil, which is null in JSON
}

// CheckACL returns the first syntax error in rules for Config.ACL.
func CheckACL(rules []string) error {
	_, err := policy.ParseLocal("", rules)
	return err
}

// ExemptionOfRemoteClient returns the first rule for Config.ACL that tries to exempt an OpenVPN client of another site
// than site from a later deny rule, or "". Only the signed ACL can do that.
func ExemptionOfRemoteClient(site string, rules []string) string {
	return policy.ExemptionOfRemoteClient(site, rules)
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
	return t.m.acl.Evaluate(ctx, f)
}

// TryPolicy is Judge with the given ACL in place of the one in effect. It changes nothing, and asks no other gateway.
//
// Errors: the syntax errors of the text, ErrUnknownGateway, and ErrInvalidFlow, also for a destination in another
// organisation.
func (t *Trust) TryPolicy(file, text string, f Flow) (Verdict, error) {
	return t.m.acl.Try(file, text, f)
}

// SpareRules returns how many further rules fit into an ACL with the default deny. It is negative for an ACL that is too long.
func SpareRules(acl string) int {
	rules, _ := policy.Parse("", acl) // CheckPolicy reports the syntax errors
	return policy.MaxRules - policy.DefaultRules - len(rules)
}

// PolicyBoundaries returns the addresses at which the verdict of an ACL for a port may change. For each prefix in routes
// or in a rule for that port, these are the first address of the prefix and the first address after the prefix. A text
// with syntax errors contributes no addresses.
func PolicyBoundaries(text string, port uint16, routes ...netip.Prefix) (boundaries []netip.Addr) {
	rules, _ := policy.Parse("", text) // CheckPolicy and TryPolicy report the syntax errors
	prefixes := slices.Clone(routes)
	for _, r := range rules {
		if allPorts := r.Low == 0; allPorts || (r.Low <= port && port <= r.High) {
			prefixes = append(prefixes, r.From.Prefix, r.To.Prefix)
		}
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
func RulesFor(p Policy, sites []string, prefixes []netip.Prefix) (lines []string) {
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
