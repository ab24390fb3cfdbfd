package acl

import (
	"context"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Two issuers may each apply an organisation file, and sign its policy, without knowing the other issuer's policy.
// The later policy wins, and the earlier policy is discarded. The ledgers merge, however, so the grants, tickets and pools
// of the earlier file would exist without the rules that confine them. Each issuer therefore takes these steps:
//
//  1. discardedFiles finds the earlier file in the history of the organisation.
//  2. commitWithdrawal removes the additions of that file from the ledger.
//  3. Service.withdraw publishes the removal, and has the gateways fetch their narrower certificates.
//
// discardedVersionReason tells the operator of the discarded rules in the next plan.

// discardedFiles returns the history entries of the files whose policy is discarded, the latest first.
// A policy is discarded if the issuer of the current policy has replaced that policy without knowing it.
func (s *Service) discardedFiles(issuer *ca.Issuer) (files []declared.Entry) {
	current := s.cfg.Policies.Current()
	for _, e := range issuer.History().Entries {
		if len(e.Policy) != len(trust.PolicyStamp{}) {
			continue // The change has signed no policy.
		}
		stamp := trust.PolicyStamp(e.Policy)
		isEarlier := stamp.Epoch() == current.Stamp.Epoch() && current.Stamp.After(stamp)
		if isEarlier && current.Discards(stamp) {
			files = append(files, e)
		}
	}
	return files
}

// withdrawDiscarded withdraws the grants, tickets and pools of the discarded files. It returns the time until it must run again.
func (s *Service) withdrawDiscarded(ctx context.Context) time.Duration {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil || s.transaction() != nil {
		return never
	}
	for _, file := range s.discardedFiles(issuer) {
		step, err := s.commitWithdrawal(ctx, issuer, file)
		if err == nil && !step.IsEmpty() {
			err = s.withdraw(ctx, issuer, step)
		}
		s.cfg.Report.Scope("grants").WarnIf(check.PolicyConflict, "the grants of a discarded file cannot be withdrawn", err)
		if err != nil {
			return loop.Retry
		}
	}
	return never
}

// commitWithdrawal removes from the ledger the grants, tickets and pools that a discarded file has added, unless a later
// file has changed them. It returns the committed step, which the caller must publish. The step is empty if nothing is left
// to withdraw, or if a transaction is in progress.
//
// The history records the withdrawal as the rollback of the file. That entry counts as a later file in the next call,
// so a grant is withdrawn only once.
func (s *Service) commitWithdrawal(ctx context.Context, issuer *ca.Issuer, file declared.Entry) (ca.Step, error) {
	defer s.cfg.Membership.HoldKeys()()
	remainingSites, withdrawnLines := issuer.History().WithoutFile(issuer.Sites(), file)
	if len(withdrawnLines) == 0 {
		return ca.Step{}, nil
	}
	if s.transaction() != nil { // An operator has committed a file since the caller's check, which ran without the lock.
		return ca.Step{}, nil
	}
	plan, err := s.cfg.Membership.PlanSites(ctx, issuer, ca.SitesRequest{Sites: remainingSites, OnlyClose: true})
	if err != nil {
		return ca.Step{}, err
	}

	// The history finds a change by comparing the present state with the state that was recorded last. That state may
	// lack the additions of the other issuer, so record the additions first. Otherwise their withdrawal would leave no entry.
	if err := s.recordHistory(issuer, declared.Author{}); err != nil {
		return ca.Step{}, err
	}
	if err := s.cfg.Membership.Commit(issuer, plan.Closing); err != nil {
		return ca.Step{}, err
	}
	s.cfg.Report.Audit(meshtypes.EventPolicy, s.cfg.Self.Certificate().Gateway, "",
		"%s, so the grants, tickets and pools of that file are withdrawn", s.describeDiscarded(file))

	// The step is committed and must be published, so a failure to record the rollback is ignored.
	// After such a failure, the history attributes the withdrawal to a command instead of the file.
	rollback := declared.Author{Copy: file.Copy, Origin: file.Origin, RolledBack: true, Lines: withdrawnLines}
	_ = s.recordHistory(issuer, rollback)
	return plan.Closing, nil
}

// discardedVersionReason returns a sentence for Plan.Reason if the current policy has discarded the policy of a file,
// and otherwise "". It reads the history, because the issuer whose policy has won never had the discarded policy.
//
// Only a file that is later than the predecessor of the current policy counts. The next policy therefore ends the report.
func (s *Service) discardedVersionReason() string {
	issuer := s.cfg.Membership.Issuer()
	current := s.cfg.Policies.Current()
	if issuer == nil || len(current.Replaces) == 0 {
		return ""
	}
	predecessor := current.Replaces[0] // the policy that the signer had when it signed the current policy
	for _, file := range s.discardedFiles(issuer) {
		if trust.PolicyStamp(file.Policy).After(predecessor) {
			return s.describeDiscarded(file)
		}
	}
	return ""
}

// describeDiscarded tells the operator who applied a discarded file and when, and which issuer signed the policy that has won.
func (s *Service) describeDiscarded(file declared.Entry) string {
	return fmt.Sprintf("the rules that %s applied at %s are discarded, because %s signed a later version without knowing them",
		file.Copy.Name, file.Time.Format(time.RFC3339), s.cfg.Policies.Current().By)
}
