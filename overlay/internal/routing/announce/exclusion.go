package announce

import (
	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Excluded reports whether this gateway announces nothing because it was revoked or replaced.
func (p *Publisher) Excluded() bool { return p.Exclusion() != "" }

// Exclusion returns the last result of CheckMembership.
func (p *Publisher) Exclusion() meshtypes.Exclusion {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.exclusion
}

// CheckMembership finds out whether this gateway was revoked, or another machine has taken its name.
// On a change, it updates the warning and triggers a new record. The record of an excluded gateway has no routes.
func (p *Publisher) CheckMembership() {
	own := &record.Record{Chain: p.cfg.Self.Chain()}
	c := own.Chain.Certificate
	var exclusion meshtypes.Exclusion
	var why string
	kind := meshtypes.EventReplaced
	for _, r := range p.cfg.Registry.All() {
		if r.ID != p.cfg.Self.ID && r.Chain.Certificate.Gateway == c.Gateway && p.cfg.Registry.Supersedes(r, own) {
			exclusion = meshtypes.ExcludedReplaced
			why = "replaced by " + r.ID.Short() + ", another machine with its name"
		}
	}
	if p.cfg.Revocations.Revoked(own.Chain) {
		exclusion = meshtypes.ExcludedRemoved
		kind = meshtypes.EventRemoved
		why = "removed from the mesh"
	}
	p.mu.Lock()
	before := p.exclusion
	p.exclusion = exclusion
	p.mu.Unlock()
	if before == exclusion {
		return
	}
	if exclusion != "" {
		p.cfg.Report.Audit(kind, c.Gateway, c.Site, "this gateway was %s", why)
		why = "this gateway was " + why + ", and announces nothing"
	}
	p.cfg.Report.Warn(check.Membership, why)
	p.Trigger()
	if exclusion == meshtypes.ExcludedRemoved {
		p.removed.Fire()
	}
}

// OnRemoval returns a channel that fires once when this gateway learns of its revocation.
func (p *Publisher) OnRemoval() <-chan struct{} { return p.removed }
