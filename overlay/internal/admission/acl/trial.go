package acl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A wrong ACL can lock the operator out. The operator can therefore set a policy on trial, as with "commit confirmed" on
// a router: unless the operator calls Confirm before a deadline, the issuer signs the last confirmed ACL again.
// That rollback also withdraws the grants, tickets and pools that the unconfirmed files have added.
// Only the issuer that has signed the policy stores the trial, so the confirmation and the rollback happen at that issuer.

// fileTrial is the state file that an issuer has while an ACL that it has signed waits for a confirmation.
const fileTrial = "policy.unconfirmed"

// ErrNothingToConfirm is overlay.ErrNothingToConfirm.
var ErrNothingToConfirm = errors.New("no policy waits for a confirmation at this gateway")

// trial is the content of fileTrial: the ACLs that this issuer rolls back unless the operator confirms them.
// The issuer stores the trial before it puts such an ACL into effect. The zero value means that there is no trial.
type trial struct {
	Confirmed string    `json:"confirmed"` // the signed text to roll back to
	First     time.Time `json:"first"`     // the time of the first unconfirmed ACL
	Last      time.Time `json:"last"`      // the time of the last unconfirmed ACL
	Deadline  time.Time `json:"deadline"`  // when the rollback is due

	// The unconfirmed files have made these changes beside the ACL.
	Additions []declared.Addition `json:"additions,omitempty"` // a rollback undoes these additions
	Signers   *signerChange       `json:"signers,omitempty"`   // the confirmation adds these signers
	Author    declared.Author     `json:"author,omitzero"`     // the last file, with the changed lines of all files
}

// add notes what a further unconfirmed file changes. The signers of that file replace the signers of the earlier files.
func (t *trial) add(plan FilePlan, signers *signerChange) {
	t.Additions = slices.Concat(t.Additions, plan.Additions)
	t.Signers = signers
	t.Author = declared.Author{Copy: plan.author.Copy, Origin: plan.author.Origin, Lines: slices.Concat(t.Author.Lines, plan.author.Lines)}
}

// openTrial returns the stored trial, and whether that trial is open. A trial is open while the current ACL is one of its
// unconfirmed ACLs, even after the deadline. Any later ACL ends a trial.
func (s *Service) openTrial() (trial, bool) {
	s.loadTrial.Do(func() {
		var t trial
		err := state.LoadJSON(s.cfg.Self.Store, fileTrial, &t)
		s.cfg.Report.WarnIf(check.PolicyRollback, "an unconfirmed policy is not rolled back", err)
		s.trial.Store(&t)
	})
	t := *s.trial.Load()
	p := s.cfg.Policies.Current()
	if t.Deadline.IsZero() {
		return t, false
	}
	signedHere := p.By == s.cfg.Self.Certificate().Gateway
	signedInTrial := !p.Time.Before(t.First) && !p.Time.After(t.Last)
	return t, signedHere && signedInTrial
}

// AwaitsConfirmation reports whether the current policy is on trial at this issuer.
// The gateway advertises the result as record.PolicyUnconfirmed.
func (s *Service) AwaitsConfirmation() bool {
	_, open := s.openTrial()
	return open
}

// unconfirmedElsewhere reports whether another issuer rolls back the current ACL unless it is confirmed there.
func (s *Service) unconfirmedElsewhere() bool {
	p := s.cfg.Policies.Current()
	return slices.ContainsFunc(s.cfg.Registry.Issuers(), func(r *record.Record) bool {
		return r.ID != s.cfg.Self.ID && r.Capabilities&record.PolicyUnconfirmed != 0 && r.Policy == p.Stamp
	})
}

// saveTrial stores a trial, or deletes fileTrial if t is the zero trial.
// After a success, it announces the change, and wakes Run and RunChanges.
func (s *Service) saveTrial(t trial) (err error) {
	if t.Deadline.IsZero() {
		err = s.cfg.Self.Store.Delete(fileTrial)
	} else {
		err = state.SaveJSON(s.cfg.Self.Store, fileTrial, t)
	}
	if err == nil {
		s.trial.Store(&t)
		s.cfg.Report.Set(check.PolicyRollback)
		s.cfg.Listener.PolicyChanged()
		s.Trigger()
		s.changes.trigger.Fire()
	}
	return err
}

// checkTrial returns an error if this gateway has no confirmed ACL to roll back to.
func (s *Service) checkTrial() error {
	if err := s.cfg.Policies.Missing(); err != nil {
		return fmt.Errorf("this gateway has no policy to roll back to: %w", err)
	}
	if s.unconfirmedElsewhere() { // only that issuer has the last confirmed ACL
		return fmt.Errorf("the policy in effect is not confirmed, so it is no policy to roll back to: "+
			"confirm it on %s, wait for its rollback, or set the new policy there",
			s.cfg.Policies.Current().By)
	}
	return nil
}

// nextTrial returns the open trial, or else a new trial, with next as its last ACL and a new deadline. It stores nothing.
func (s *Service) nextTrial(next trust.Policy, within time.Duration) trial {
	t, open := s.openTrial()
	if !open {
		t = trial{Confirmed: s.cfg.Policies.Current().Text, First: next.Time}
	}
	t.Last = next.Time
	t.Deadline = s.cfg.Self.Now().Add(within)
	return t
}

// appointTimeout bounds the appointments that follow a confirmation.
const appointTimeout = 10 * time.Second

// Confirm keeps the ACL that this issuer would roll back, and adds the signers of its file.
func (s *Service) Confirm() error {
	t, err := s.endTrial()
	issuer := s.cfg.Membership.Issuer()
	if err != nil || t.Signers == nil || issuer == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), appointTimeout)
	defer cancel()
	if err := s.appoint(ctx, t.Signers.Appointed); err != nil {
		return fmt.Errorf("the policy is confirmed, but %w", err)
	}
	defer s.cfg.Membership.HoldKeys()()
	_ = s.recordHistory(issuer, t.Author) // After an error, the history only attributes the new signers to a command instead of the file.
	return nil
}

// endTrial confirms the open trial and returns it. It adds the trial's keys to the signer list, and signs the current ACL again.
func (s *Service) endTrial() (trial, error) {
	defer s.cfg.Membership.HoldKeys()()
	if err := cmp.Or(loop.Closed(s.cfg.Stopped), s.checkNotApplying()); err != nil {
		return trial{}, err
	}
	t, open := s.openTrial()
	if !open || !s.cfg.Self.Now().Before(t.Deadline) {
		return trial{}, ErrNothingToConfirm
	}
	if t.Signers != nil {
		if err := s.addSigners(t.Signers.Added); err != nil {
			return trial{}, err
		}
	}
	// An issuer that is restored from a backup may still have the trial, and roll it back. A rollback is one second later
	// than the unconfirmed ACL. The confirmation is two seconds later, and so wins.
	if err := s.signAgain(2 * time.Second); err != nil {
		return trial{}, err
	}
	_ = s.saveTrial(trial{}) // The later ACL has already ended the trial. After an error, superviseTrial deletes the file.
	return t, nil
}

// superviseTrial rolls back an ACL whose deadline has passed, and returns the time until it must run again.
func (s *Service) superviseTrial(ctx context.Context) time.Duration {
	t, open := s.openTrial()
	if t.Deadline.IsZero() {
		s.cfg.Report.Set(check.PolicyUnconfirmed)
		return never
	}
	if left := t.Deadline.Sub(s.cfg.Self.Now()); open && left > 0 {
		s.cfg.Report.Set(check.PolicyUnconfirmed, finding.Finding{
			Cause:   "the policy is rolled back at " + t.Deadline.UTC().Format(time.DateTime) + " UTC unless it is confirmed",
			Command: "meshd policy confirm",
		})
		return min(left, loop.Upkeep) // the wall clock may jump
	}
	// Either the deadline has passed, or a later ACL has ended the trial. In the second case, rollBack only deletes fileTrial.
	err := s.undoAdditions(ctx)
	if err == nil {
		err = s.rollBack()
	}
	s.cfg.Report.WarnIf(check.PolicyUnconfirmed, "the unconfirmed policy cannot be rolled back", err)
	return loop.Retry
}

// isDue returns the stored trial, and whether the current ACL must be rolled back at once.
// The result stays valid only while the caller holds the keys.
func (s *Service) isDue() (trial, bool) {
	t, open := s.openTrial()
	return t, open && !s.cfg.Self.Now().Before(t.Deadline) && s.checkNotApplying() == nil
}

// undoAdditions withdraws the grants, tickets and pools that the unconfirmed files have added, if the rollback is due.
// It runs before rollBack, because the unconfirmed rules confine those additions.
func (s *Service) undoAdditions(ctx context.Context) error {
	if t, due := s.isDue(); !due || len(t.Additions) == 0 {
		return nil
	}
	issuer, err := s.caughtUpIssuer(ctx)
	if err != nil {
		return err
	}
	// End the unfinished transaction of an unconfirmed file, so that its opening step cannot add grants after the rollback.
	if t := s.transaction(); t != nil && t.Trial != nil && t.isSigned() {
		if err := s.finish(t, issuer, nil); err != nil {
			return err
		}
	}
	step, err := s.commitUndo(ctx, issuer)
	if err != nil {
		return err
	}
	return s.withdraw(ctx, issuer, step)
}

// commitUndo removes the additions of the trial from the ledger, and returns the step for the caller to publish.
// The step is empty if the rollback is not due.
func (s *Service) commitUndo(ctx context.Context, issuer *ca.Issuer) (ca.Step, error) {
	defer s.cfg.Membership.HoldKeys()()
	t, due := s.isDue()
	if !due {
		return ca.Step{}, nil
	}
	plan, err := s.cfg.Membership.PlanSites(ctx, issuer, ca.SitesRequest{
		Sites:     declared.Undo(issuer.Sites(), t.Additions),
		OnlyClose: true,
	})
	if err != nil {
		return ca.Step{}, err
	}
	// An earlier attempt may have committed the withdrawal, so that this plan lacks it. The gateways must renew in that case too.
	for _, a := range t.Additions {
		plan.Closing.Regranted = append(plan.Closing.Regranted, a.Gateway)
	}
	return plan.Closing, s.cfg.Membership.Commit(issuer, plan.Closing)
}

// rollBack signs the confirmed ACL again if that is due, and deletes a trial that has ended.
func (s *Service) rollBack() error {
	defer s.cfg.Membership.HoldKeys()()
	t, due := s.isDue()
	if due {
		// The rollback gets the earliest time that replaces the unconfirmed ACL, so a later ACL of another issuer stays in force.
		back := trust.Policy{Text: t.Confirmed, By: s.cfg.Self.Certificate().Gateway, Time: s.cfg.Policies.Current().Time.Add(time.Second)}
		if err := s.sign(back, s.cfg.Policies.Offer); err != nil {
			return err
		}
		s.cfg.Report.Log.Warn("policy was not confirmed and is rolled back")
		s.cfg.Report.Audit(meshtypes.EventPolicy, back.By, "", "the policy was not confirmed in time, and is rolled back")
	}
	if issuer := s.cfg.Membership.Issuer(); due && issuer != nil && len(t.Author.Lines) > 0 {
		t.Author.RolledBack = true
		_ = s.recordHistory(issuer, t.Author) // After an error, the history only attributes the rollback to a command instead of the file.
	}
	// Offer enforces the ACL even with a full disk. fileTrial must stay until that ACL is stored.
	if _, open := s.openTrial(); !open && s.cfg.Self.Flush() == nil {
		_ = s.saveTrial(trial{}) // the next pass tries again
	}
	return nil
}
