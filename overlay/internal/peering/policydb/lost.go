package policydb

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

// lostPolicy is an ACL that this gateway enforced before its state was restored from an older backup. The gateway learns
// of the loss from its own earlier record, which a peer still has. A zero Stamp means that no ACL is lost.
type lostPolicy struct {
	Stamp   trust.PolicyStamp `json:"stamp,omitzero"`
	Noticed time.Time         `json:"noticed,omitzero"` // when this gateway learnt of the loss
	// AllowsOutbound says that the earlier record had the capability record.AllowsOutbound.
	AllowsOutbound bool `json:"allowsOutbound,omitempty"`
	// Discarded is when this gateway last went back from a Disowned ACL to an earlier ACL. That step is deliberate, so an
	// ACL that was signed before this time does not count as lost.
	Discarded time.Time `json:"discarded,omitzero"`
}

// Stamp returns the stamp of Advertised.
func (s *Store) Stamp() trust.PolicyStamp {
	stamp, _ := s.Advertised()
	return stamp
}

// Advertised returns the stamp and the value of record.AllowsOutbound for this gateway's record. A lost ACL stays
// in the record, so that the peers can reveal the loss again after a second restore.
func (s *Store) Advertised() (_ trust.PolicyStamp, allowsOutbound bool) {
	have := s.Current()
	if have.lost.Stamp.After(have.Stamp) {
		return have.lost.Stamp, have.lost.AllowsOutbound
	}
	return have.Stamp, have.allowsOutbound
}

// limitsOutbound reports whether a policy can stop a connection to another organisation.
func (p *Policy) limitsOutbound() bool {
	hasImports := p.Boundary != nil && p.Boundary.Imports != nil
	return hasImports || slices.ContainsFunc(p.Rules, func(r policy.Rule) bool { return r.Outbound && !r.Allow })
}

// NoteOwnRecord looks at a record that this gateway signed in another run. If the record has a later ACL than this
// gateway has, NoteOwnRecord marks that ACL as lost.
func (s *Store) NoteOwnRecord(own *record.Record) {
	stamp := own.Policy
	s.mu.Lock()
	defer s.mu.Unlock()
	next := *s.Current()
	if !stamp.After(next.lost.Stamp) || !s.lacksPolicy(&next, stamp) || !stamp.Time().After(next.lost.Discarded) {
		return
	}
	next.lost.Stamp = stamp
	next.lost.AllowsOutbound = own.Capabilities&record.AllowsOutbound != 0
	next.lost.Noticed = s.cfg.Self.Now()
	s.current.Store(&next)
	_ = s.cfg.Self.SaveOrRetry(next.lost.file()) // the status warns until it is written
}

// lacksPolicy reports whether stamp identifies a later ACL than have, with other rules. That includes an ACL that a
// recovery has missed, although have was signed again under the new root CA and so has the higher stamp.
func (s *Store) lacksPolicy(have *Policy, stamp trust.PolicyStamp) bool {
	if stamp == (trust.PolicyStamp{}) || stamp.SameText(have.Stamp) {
		return false
	}
	return stamp.After(have.Stamp) || s.cfg.Self.Root.MissedPolicy(stamp, have.Stamp)
}

// stillLost returns the loss that remains once next is the current ACL. The lost ACL or a later ACL ends the loss. So does
// any ACL that was signed after the loss was noticed, because a record that was signed with a stolen key can have any stamp.
func (s *Store) stillLost(lost lostPolicy, next *Policy) lostPolicy {
	if s.lacksPolicy(next, lost.Stamp) && !next.Time.After(lost.Noticed) {
		return lost
	}
	return lostPolicy{Discarded: lost.Discarded}
}

func (l lostPolicy) file() state.File {
	b, _ := json.Marshal(l) // Marshal cannot fail on bytes and the current time.
	return state.File{Name: fileLostPolicy, Data: b}
}

// noteDamage marks the ACL of this gateway's last record as lost if a policy file is damaged. An older ACL from a
// peer then does not count as the repair.
func (s *Store) noteDamage() {
	damaged := s.cfg.Self.Damaged()
	if damaged[state.FilePolicy] == nil && damaged[fileLostPolicy] == nil {
		return
	}
	if last := s.cfg.Records.LastOwn(); last != nil {
		s.NoteOwnRecord(last)
	}
}
