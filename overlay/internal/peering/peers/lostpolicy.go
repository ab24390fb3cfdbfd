package peers

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

const fileLostPolicy = "policy.lost"

// lostPolicy is an ACL that this gateway enforced before its state was restored from an older backup. Its fields are
// from the gateway's own record at a peer. The zero value means that no ACL is lost.
type lostPolicy struct {
	Stamp   trust.PolicyStamp `json:"stamp,omitzero"`
	Noticed time.Time         `json:"noticed,omitzero"`
	// AllowsOutbound is record.AllowsOutbound.
	AllowsOutbound bool `json:"allowsOutbound,omitempty"`
	// Discarded is when this gateway last went back from a disowned ACL to an earlier one. That is no loss.
	Discarded time.Time `json:"discarded,omitzero"`
}

// PolicyStamp returns the stamp of AdvertisedPolicy.
func (g *Registry) PolicyStamp() trust.PolicyStamp {
	stamp, _ := g.AdvertisedPolicy()
	return stamp
}

// AdvertisedPolicy returns the stamp and the value of record.AllowsOutbound for this gateway's record. A lost ACL stays
// in the record, so that the peers reveal a second restore too.
func (g *Registry) AdvertisedPolicy() (_ trust.PolicyStamp, allowsOutbound bool) {
	have := g.Policy()
	if have.lost.Stamp.After(have.Stamp) {
		return have.lost.Stamp, have.lost.AllowsOutbound
	}
	return have.Stamp, have.Raw != nil && !have.limitsOutbound()
}

// limitsOutbound reports whether a policy can stop a connection to another organisation.
func (p *Policy) limitsOutbound() bool {
	hasImports := p.Boundary != nil && p.Boundary.Imports != nil
	return hasImports || slices.ContainsFunc(p.Rules, func(r policy.Rule) bool { return r.Outbound && !r.Allow })
}

// noteOwnPolicy takes the policy of a record that this gateway signed in another run.
func (g *Registry) noteOwnPolicy(own *record.Record) {
	stamp := own.Policy
	g.policy.mu.Lock()
	defer g.policy.mu.Unlock()
	next := *g.Policy()
	if !stamp.After(next.lost.Stamp) || !g.lacks(&next, stamp) || !stamp.Time().After(next.lost.Discarded) {
		return
	}
	next.lost.Stamp = stamp
	next.lost.AllowsOutbound = own.Capabilities&record.AllowsOutbound != 0
	next.lost.Noticed = g.self.Now()
	g.policy.current.Store(&next)
	_ = g.self.SaveOrRetry(next.lost.file()) // the status warns until it is written
}

// lacks reports whether stamp is that of a later ACL than have, also if a new root CA has signed have again.
func (g *Registry) lacks(have *Policy, stamp trust.PolicyStamp) bool {
	if stamp == (trust.PolicyStamp{}) || stamp.SameText(have.Stamp) {
		return false
	}
	return stamp.After(have.Stamp) || g.self.Root.MissedPolicy(stamp, have.Stamp)
}

// stillLost returns what is lost once next is the current ACL. Any ACL that was set after the loss was noticed ends the
// loss, because a record that was signed with a stolen key can have any stamp.
func (g *Registry) stillLost(lost lostPolicy, next *Policy) lostPolicy {
	if g.lacks(next, lost.Stamp) && !next.Time.After(lost.Noticed) {
		return lost
	}
	return lostPolicy{Discarded: lost.Discarded}
}

func (l lostPolicy) file() state.File {
	b, _ := json.Marshal(l) // bytes and the current time
	return state.File{Name: fileLostPolicy, Data: b}
}
