package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// A recovery cannot be rolled back once its new epoch is committed. The commit therefore includes the remaining steps
// (recoverySteps), and the gateway repeats those steps until they succeed, also after a restart.
//
// The order of the steps matters. The members that the recovery drops are revoked at once. If the old keys were stolen,
// their epochs are revoked last, because that revocation cuts off every member that has not renewed yet.

// ErrRecoveryUnfinished says that a step failed after the commit of a recovery. Package overlay exports it under the
// same name.
var ErrRecoveryUnfinished = errors.New("the recovery is stored and the new secret is valid, but it is not finished; " +
	"the gateway retries by itself")

// fileRecovery holds recoverySteps. It is committed with the new epoch and deleted after the last step.
const fileRecovery = "recovery"

// These are the times for which a recovery waits for the members to renew. A member that takes longer counts as behind.
// Recover waits for recoveryWait. A retry waits for resumedWait, because after a restart the network may not be up yet.
const (
	recoveryWait = 10 * time.Second
	resumedWait  = time.Minute
)

// These are the values of trust.Revocation.Number for what the root CA revokes. The number is a priority: gateways keep
// only a quota of revocations, and above that quota they keep the revocations with the lowest numbers.
const (
	epochRevocationNumber        = 1
	memberRevocationNumber       = 2
	organisationRevocationNumber = 3
)

// recoverySteps is what a recovery does after its commit. Every step can be repeated.
type recoverySteps struct {
	Epoch   uint32   `json:"epoch"`
	Without [][]byte `json:"without,omitempty"` // the revocations of the dropped members, to enforce at once
	Awaited []string `json:"awaited,omitempty"` // IDs of the members that were up when the recovery began
	Issuers []string `json:"issuers,omitempty"` // IDs of the members that get issuing keys
	Stolen  [][]byte `json:"stolen,omitempty"`  // the revocations of the earlier epochs, to enforce once the members have renewed
	Signers []byte   `json:"signers,omitempty"` // the version of the signer list that has the new issuing key
}

// remainingSteps returns the steps that follow the commit of epoch e. It signs the revocations of the dropped members
// and, if stolen is set, of all earlier epochs. It keeps the revocations of an earlier recovery that is not finished.
func (s *Service) remainingSteps(
	e epoch, members, dropped []*record.Record, issuers map[trust.GatewayID]bool, stolen bool,
) (recoverySteps, error) {
	var earlier recoverySteps
	err := state.LoadJSON(s.self.Store, fileRecovery, &earlier)
	steps := recoverySteps{Epoch: e.number, Without: earlier.Without, Stolen: earlier.Stolen}
	sign := func(v trust.Revocation) []byte {
		raw, failed := v.Sign(s.self.Mesh, e.rootKey)
		err = errors.Join(err, failed)
		return raw
	}
	// These revocations outlast the certificates, and not only the overlap of the epochs. A gateway that returns after the overlap
	// would otherwise keep the dropped members as expired ones, and a recovery there would admit them again.
	for _, r := range dropped {
		c := r.Chain.Certificate
		// Revoke the member's current identity and, if it has rotated its keys, the identity with which it joined (Origin).
		for _, identity := range slices.Compact([]trust.IdentityKey{c.Identity, cmp.Or(c.Origin, c.Identity)}) {
			steps.Without = append(steps.Without, sign(trust.Revocation{
				Kind:      trust.RevokeIdentity,
				Target:    identity[:],
				KeepUntil: e.now.Add(ca.CertificateLifetime + 2*trust.Tolerance),
				Number:    memberRevocationNumber,
			}))
		}
	}
	if stolen {
		// These revocations outlast every delegation of their epochs, because expired certificates can be renewed.
		for old := range e.number {
			steps.Stolen = append(steps.Stolen, sign(trust.Revocation{
				Kind:      trust.RevokeEpoch,
				Target:    trust.EpochTarget(old),
				KeepUntil: e.now.Add(ca.DelegationLifetime),
				Number:    epochRevocationNumber,
			}))
		}
	}
	for _, r := range members {
		if s.peers.Alive(r.ID) {
			steps.Awaited = append(steps.Awaited, r.ID.String())
		}
		if issuers[r.ID] {
			steps.Issuers = append(steps.Issuers, r.ID.String())
		}
	}
	return steps, err
}

// finishRecovery performs the steps after the commit of a recovery. It revokes the dropped members, renews this gateway's
// certificate, gives the members up to wait to renew, revokes the stolen epochs, and deletes fileRecovery.
// It returns the members that have not renewed. The caller holds keyMu.
func (s *Service) finishRecovery(
	ctx context.Context, steps recoverySteps, members []*record.Record, wait time.Duration,
) (behind []*record.Record, err error) {
	_ = s.revocations.Merge(steps.Without) // enforces them even if the write fails; Flush repeats the write
	// If a later recovery has replaced the epoch, or this gateway is no issuer, only the revocations remain to be done.
	if i := s.Issuer(); steps.Epoch == s.self.Root.Epoch() && i != nil {
		if steps.Signers != nil {
			s.report.WarnIf(check.SignerList, "the new issuing key is no signer", s.signers.Offer([][]byte{steps.Signers}))
			s.countersign(i)
		}
		if s.outdated() {
			// A failure does not matter if a concurrent renewal has replaced the outdated certificate.
			if err := s.renew(ctx); err != nil && s.outdated() {
				return members, err
			}
		}
		behind = s.awaitMembers(ctx, steps, members, wait)
	}
	if err := cmp.Or(ctx.Err(), loop.Closed(s.stopped)); err != nil {
		return behind, err
	}
	// SaveTime tests the disk. A full disk here keeps members from renewing, and revoking their epoch would cut them all off.
	if err := s.self.SaveTime(); err != nil && len(behind) > 0 {
		return behind, err
	}
	if err := errors.Join(s.revocations.Merge(steps.Stolen), s.revocations.Flush()); err != nil {
		return behind, err
	}
	return behind, cmp.Or(s.self.Store.Delete(fileRecovery), s.self.Checkpoint())
}

// resumeRecovery loads the revocations of an unfinished recovery before any peer is known, and leaves the other
// steps to RunRecovery.
func (s *Service) resumeRecovery() error {
	var steps recoverySteps
	if err := state.LoadJSON(s.self.Store, fileRecovery, &steps); err != nil || steps.Epoch == 0 { // 0: no recovery is pending
		return err
	}
	_, _ = s.revocations.Store(steps.Without) // finishRecovery flushes them
	s.recovering.Fire()
	return nil
}

// RunRecovery finishes a recovery that a crash or a full disk has interrupted, until ctx ends.
func (s *Service) RunRecovery(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.recovering:
		}
		const unfinished = "the last recovery is not finished, and the keys that it replaced are still accepted"
		s.report.Warn(check.Recovery, unfinished)
		for err := s.retryRecovery(ctx); err != nil; err = s.retryRecovery(ctx) {
			s.report.Warn(check.Recovery, fmt.Sprintf("%s: %v", unfinished, err))
			if !loop.Sleep(ctx, loop.Retry) {
				return nil
			}
		}
		s.report.Warn(check.Recovery, "")
	}
}

// retryRecovery runs finishRecovery with the stored steps. It does nothing if no recovery is pending.
func (s *Service) retryRecovery(ctx context.Context) error {
	s.keyMu.Lock()
	defer s.keyMu.Unlock()
	var steps recoverySteps
	if err := state.LoadJSON(s.self.Store, fileRecovery, &steps); err != nil || steps.Epoch == 0 {
		return err
	}
	members := slices.DeleteFunc(s.registry.Members(), func(r *record.Record) bool {
		return r.ID == s.self.ID || r.Chain.Certificate.Ephemeral
	})
	_, err := s.finishRecovery(ctx, steps, members, resumedWait)
	return err
}

// awaitMembers delivers the new epoch to the other members, and appoints those in steps.Issuers. It repeats that for up to
// wait, until all members that are or were up have renewed. A last delivery gives the members each other's new records.
// It returns the members that have not renewed.
func (s *Service) awaitMembers(ctx context.Context, steps recoverySteps, members []*record.Record, wait time.Duration) []*record.Record {
	becomesIssuer := func(r *record.Record) bool { return slices.Contains(steps.Issuers, r.ID.String()) }
	awaited := func(r *record.Record) bool {
		return s.peers.Alive(r.ID) || slices.Contains(steps.Awaited, r.ID.String())
	}
	// notify delivers this gateway's record and the epoch to the given members that are up, and appoints the new issuers.
	notify := func(ctx context.Context, records []*record.Record) {
		var g errgroup.Group
		g.SetLimit(32)
		for _, r := range records {
			if s.peers.Alive(r.ID) {
				g.Go(func() error {
					if err := s.listener.Deliver(ctx, r.ID); err != nil || !becomesIssuer(r) {
						return err
					}
					return s.appoint(ctx, r.ID)
				})
			}
		}
		_ = g.Wait() // the members' records show the result
	}
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	behind := slices.Clone(members)
	for waiting.Err() == nil && slices.ContainsFunc(behind, awaited) {
		notify(waiting, behind)
		loop.Sleep(waiting, roundPause)
		behind = slices.DeleteFunc(behind, func(r *record.Record) bool {
			current, ok := s.registry.Get(r.ID)
			renewed := ok && current.Chain.Delegation.Epoch == steps.Epoch
			return renewed && (current.Issues || !becomesIssuer(r))
		})
	}
	ctx, cancel = context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	notify(ctx, members)
	loop.Sleep(ctx, roundPause)
	return behind
}
