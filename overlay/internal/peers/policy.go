package peers

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/telemetry"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

const filePolicy = "policy"

// Policy is the verified ACL of this gateway's organisation. The zero value means that none was ever received.
type Policy struct {
	trust.Policy
	Rules []policy.Rule
}

// Policy returns the current ACL, never nil. Do not change it.
func (g *Registry) Policy() *Policy { return g.policy.Load() }

// Rules returns the ACL to enforce. A new gateway whose issuers have an ACL denies everything until it has fetched it.
func (g *Registry) Rules() []policy.Rule {
	p := g.policy.Load()
	if p.Raw != nil || g.noPolicy.Load() {
		return p.Rules
	}
	issuers := g.Issuers()
	if slices.ContainsFunc(issuers, func(r *record.Record) bool { return r.Policy.After(p.Stamp) }) {
		return []policy.Rule{{Text: "the policy has not arrived yet"}}
	}
	g.noPolicy.Store(len(issuers) > 0)
	return nil
}

// OfferPolicy verifies a signed ACL and, if it is newer, stores it and then makes it the current one.
func (g *Registry) OfferPolicy(raw []byte) error {
	p, err := g.verifyPolicy(raw)
	if err != nil {
		return err
	}
	g.saving.Lock()
	defer g.saving.Unlock()
	if p.Delegation.Epoch < g.self.Root.Epoch() || !p.Stamp.After(g.policy.Load().Stamp) {
		return fmt.Errorf("an old policy, of %s", p.Time.UTC().Format(time.RFC3339))
	}
	if err := g.self.SaveSigned(state.File{Name: filePolicy, Data: raw}); err != nil {
		return err
	}
	g.policy.Store(p)
	g.report.Audit(telemetry.Policy, p.By, "", "its policy of %s with %d rules is in effect here", p.Time.UTC().Format(time.RFC3339), len(p.Rules))
	return nil
}

func (g *Registry) verifyPolicy(raw []byte) (*Policy, error) {
	p, err := g.self.Root.VerifyPolicy(raw)
	if err != nil {
		return nil, err
	}
	if !p.Delegation.Kin(g.self.Chain().Delegation) {
		return nil, errors.New("policy of another organisation")
	}
	rules, err := policy.Parse("policy", p.Text)
	return &Policy{p, rules}, err
}

func (g *Registry) loadPolicy() error {
	p := new(Policy)
	raw, err := state.LoadOptional(g.self.Store, filePolicy)
	if raw != nil {
		if p, err = g.verifyPolicy(raw); err != nil {
			return fmt.Errorf("%s: %w: %w", filePolicy, err, state.ErrCorrupt)
		}
	}
	g.policy.Store(p)
	return err
}
