package acl

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Gateways pull the policy from each other. Each record advertises the stamp of the policy that its gateway has. A gateway
// that sees a later stamp fetches that policy, and then advertises the stamp itself. A gateway that must assume that it lacks
// the current policy fails closed: it denies all new connections from the mesh.

const (
	// syncPause is the pause after each pass of Run. The triggers that arrive during the pause share the next pass.
	syncPause = 200 * time.Millisecond
	// fetchTries is how many peers one pass asks, because a peer may advertise a version that it does not have.
	fetchTries = 3
	// firstFetch is how long a new member waits for its first policy without a warning. The join may have brought none.
	firstFetch = 3 * time.Second
)

// NoteRecord schedules a pass of Run, if a new record or a peer that has come up may give it work: a newer ACL or other
// signer lists to fetch, or a gateway that has gone back to an older ACL and must be told.
func (s *Service) NoteRecord(r *record.Record) {
	current := s.cfg.Policies.Current()
	otherPolicy := r.Policy != current.Stamp && s.cfg.Registry.SameOrganisation(r)
	unsettled := current.Raw == nil || s.cfg.Policies.Stamp() != current.Stamp || len(s.cfg.Registry.RolledBack()) > 0
	if r.Issues || otherPolicy || r.Signers.All != s.cfg.Signers.Digests().All || unsettled {
		s.Trigger()
	}
}

// Run fetches the signer lists and the ACL from peers whose records advertise newer versions, until ctx ends.
// Each pass also updates the warnings about the ACL. Without a trigger, the passes follow with exponential backoff.
func (s *Service) Run(ctx context.Context) error {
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
		stop := s.failClosedMeanwhile(ctx)
		s.syncSigners(ctx)
		err := s.updatePolicy(ctx)
		// The gateway must fail closed when policydb.Transit ends. Until then, a failed fetch does not raise the backoff.
		if err != nil && time.Since(triggered) < policydb.Transit {
			backoff = time.Second
		}
		s.cfg.Report.Scope("upgrade").WarnIf(check.Policy, "this organisation is open to all others until it has a document", s.upgrade(ctx))
		s.cfg.Report.WarnIf(check.Policy, "the policy here may not be the newest", err)
		s.cfg.Report.WarnIf(check.PolicySigners, "the ACL does not follow the list of its signers", s.cfg.Policies.CheckSigners())
		s.cfg.Report.Scope("former").WarnIf(check.UnusedSigner, "the key of a former issuer is not revoked", s.revokeFormerIssuers(ctx))
		s.warnOfSigners()
		s.changes.trigger.Fire() // a fetched policy ends a trial
		s.cfg.Report.WarnIf(check.LocalRules, "a rule in acl has no effect", s.checkLocal())
		s.reportRollbacks(ctx)
		stop()
		if s.failClosed() {
			backoff = time.Second
		}
		loop.Sleep(ctx, syncPause)
	}
}

// failClosed makes the rules and the warning follow whether this gateway lacks the current policy. It reports whether
// the warning still waits for firstFetch. Calls must not overlap.
func (s *Service) failClosed() (postponed bool) {
	missing := s.cfg.Policies.Missing()
	warning := missing
	postponed = s.cfg.Policies.Current().Raw == nil && time.Since(s.changes.started) < firstFetch
	if postponed {
		warning = nil
	}
	s.cfg.Report.WarnIf(check.PolicyMissing, "all new connections from the mesh are denied until this gateway has the current policy "+
		"(bring back a gateway that has it, or run meshd policy set on an issuer that this gateway accepts)", warning)
	if mustDeny := missing != nil; mustDeny != s.denying {
		s.denying = mustDeny
		s.cfg.Reconciler.Trigger()
	}
	return postponed
}

// failClosedMeanwhile calls failClosed every second until stop is called, because a request to a slow peer outlasts policydb.Transit.
func (s *Service) failClosedMeanwhile(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for loop.Sleep(ctx, time.Second) {
			s.failClosed()
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// updatePolicy fetches the policy from a live gateway of this organisation, if that gateway advertises one of these:
//
//   - a later policy than the current policy;
//   - a policy that a recovery of the root CA has missed, if this gateway is a signer and so can sign that policy again;
//   - any other policy, even an earlier policy, if the current policy is disowned.
//
// If the current policy was signed under a replaced root CA key, a signer fetches nothing, and signs that policy again.
func (s *Service) updatePolicy(ctx context.Context) (err error) {
	current := s.cfg.Policies.Current().Policy
	root := s.cfg.Self.Root
	isSigner := s.checkSigner() == nil
	disowned := s.cfg.Policies.Disowned(s.cfg.Policies.Current())
	underReplacedRoot := current.Raw != nil && current.Delegation.Epoch < root.Epoch()
	if underReplacedRoot && isSigner && !disowned {
		// Gateways refuse an ACL that was signed under a replaced root CA, so sign it again.
		if current.Time.After(s.cfg.Self.Now()) { // an attacker with the old key may have set the latest possible time
			current.Time = s.cfg.Self.Now()
		}
		defer s.Trigger()
		return s.sign(current, s.cfg.Policies.Offer)
	}
	ahead := slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		newer := r.Policy.After(current.Stamp)
		missedByRecovery := !newer && isSigner && root.MissedPolicy(r.Policy, current.Stamp)
		replacesDisowned := disowned && r.Policy != current.Stamp && r.Policy != trust.PolicyStamp{}
		isAhead := newer || missedByRecovery || replacesDisowned
		return !isAhead || !s.cfg.Registry.SameOrganisation(r)
	})
	// Any member can advertise any stamp, so only an issuer's record causes a search.
	awaited := slices.ContainsFunc(ahead, func(r *record.Record) bool { return r.Issues }) || s.cfg.Policies.Missing() != nil
	ahead = slices.DeleteFunc(ahead, func(r *record.Record) bool { return !s.cfg.Peers.Alive(r.ID) })
	for _, r := range peers.Sample(ahead, fetchTries) {
		if err = s.fetch(ctx, r); err == nil {
			s.cfg.Listener.PolicyChanged()
			s.Trigger()
			return nil
		}
	}
	if awaited {
		s.searchHolders(ctx)
	}
	return err
}

// fetch asks a peer for its policy, and puts that policy into effect. A policy that is refused is counted and reported.
func (s *Service) fetch(ctx context.Context, from *record.Record) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.API.TimeoutFor(5*peerapi.Timeout, from.ID))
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

// AcceptJoinPolicy treats the policy that came with the join as a fetched policy, so that a new member denies nothing for
// lack of it. Call it after trustdb.Pins.Limit, and before the device forwards. If the policy is refused, Run fetches another.
func (s *Service) AcceptJoinPolicy() {
	raw, err := state.LoadOptional(s.cfg.Self.Store, state.FileJoinPolicy)
	if raw == nil && err == nil {
		return
	}
	// An ephemeral member that has joined again may have this policy already.
	if err == nil && !bytes.Equal(raw, s.cfg.Policies.Current().Raw) {
		err = s.accept(raw)
	}
	if err == nil {
		s.cfg.Listener.PolicyChanged()
	} else {
		s.cfg.Report.Count("policy.refused")
		s.cfg.Report.Log.Warn("the policy that came with the join is refused", "err", err)
	}
	_ = s.cfg.Self.SaveOrRetry(state.Deleted(state.FileJoinPolicy)) // The status warns until the file is deleted.
}

// accept puts a fetched policy into effect.
//
// The registry refuses a policy that was signed under a replaced root CA key. The gateway that ran the recovery may have
// missed such a policy, and kept an earlier policy instead. A signer then signs the missed policy again with its present key.
func (s *Service) accept(raw []byte) error {
	err := s.cfg.Policies.Offer(raw)
	if err == nil || s.checkSigner() != nil {
		return err
	}
	defer s.cfg.Membership.HoldKeys()() // a recovery that is still running may declare the old keys stolen
	if missed, ok := s.cfg.Policies.Missed(raw); ok {
		return s.sign(missed, s.cfg.Policies.Offer)
	}
	return err
}

// HandlePolicy answers peerapi.OpPolicy, for gateways of this organisation only.
func (s *Service) HandlePolicy(_ context.Context, from trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) error {
	if r, ok := s.cfg.Registry.Get(from); !ok || !s.cfg.Registry.SameOrganisation(r) {
		s.cfg.Report.Count("api.refused")
		return errOtherOrganisation
	}
	resp.Object = s.cfg.Policies.Current().Raw
	return nil
}
