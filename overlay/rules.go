package overlay

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

const filePolicy = "policy"

// standingPolicy is a policy that is believed. The zero value says that none was ever heard of.
type standingPolicy struct {
	trust.Policy
	rules []policy.Rule
}

// organisationOf names the organisation of a record. That of the founder has no name in
// certificates, and goes by that of the mesh.
func (g *registry) organisationOf(r *record.Record) string {
	return cmp.Or(r.Chain.Delegation.Organisation, g.self.root.Genesis.Name)
}

// kin reports whether a record is of the own organisation.
func (g *registry) kin(r *record.Record) bool {
	return r.Chain.Delegation.Kin(g.self.current.Load().Delegation)
}

func (g *registry) readPolicy(raw []byte) (*standingPolicy, error) {
	p, err := g.self.root.VerifyPolicy(raw)
	if err != nil {
		return nil, err
	}
	if !p.Delegation.Kin(g.self.current.Load().Delegation) {
		return nil, errors.New("policy of another organisation")
	}
	rules, err := policy.Parse("policy", p.Text)
	return &standingPolicy{p, rules}, err
}

func (g *registry) loadPolicy() error {
	p := new(standingPolicy)
	raw, err := loadOptional(g.self.store, filePolicy)
	if raw != nil {
		if p, err = g.readPolicy(raw); err != nil {
			return fmt.Errorf("%s: %w: %w", filePolicy, err, ErrStateCorrupt)
		}
	}
	g.policy.Store(p)
	return err
}

// takePolicy believes a newer policy, once it is on disk.
func (g *registry) takePolicy(raw []byte) error {
	p, err := g.readPolicy(raw)
	if err != nil {
		return err
	}
	g.saving.Lock()
	defer g.saving.Unlock()
	if p.Delegation.Epoch < g.self.root.Epoch() || !p.Stamp.After(g.policy.Load().Stamp) {
		return fmt.Errorf("an old policy, of %s", p.Time.UTC().Format(time.RFC3339))
	}
	if err := g.self.store.Save(filePolicy, raw); err != nil {
		return err
	}
	g.policy.Store(p)
	g.decided(EventPolicy, p.By, "", "its policy of %s with %d rules counts here", p.Time.UTC().Format(time.RFC3339), len(p.rules))
	return nil
}

// rules are those in force. A newcomer whose issuers have a policy lets nobody in until it has it.
func (g *registry) rules() []policy.Rule {
	p := g.policy.Load()
	if p.Raw != nil || g.unruled.Load() {
		return p.rules
	}
	issuers := g.issuers()
	if slices.ContainsFunc(issuers, func(r *record.Record) bool { return r.Policy.After(p.Stamp) }) {
		return []policy.Rule{{Text: "the policy has not arrived yet"}}
	}
	g.unruled.Store(len(issuers) > 0)
	return nil
}
