package acl

import (
	"context"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Two issuers may each sign a policy without knowing the other policy. The later policy wins, but their ledgers merge.
// The grants of the earlier file would then exist without the rules that confine them, so the issuers withdraw those grants.

// discardedFiles returns the files whose policy the current policy has replaced without knowing it, the latest first.
func (s *Service) discardedFiles(issuer *ca.Issuer) (files []declared.Entry) {
	current := s.cfg.Registry.Policy()
	for _, e := range issuer.History().Entries {
		if len(e.Policy) != len(trust.PolicyStamp{}) {
			continue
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
		s.cfg.Report.WarnIf("policy conflict/grants", "the grants of a discarded file cannot be withdrawn", err)
		if err != nil {
			return loop.Retry
		}
	}
	return never
}

// commitWithdrawal records its step as the rollback of the file, so that a grant is withdrawn only once.
func (s *Service) commitWithdrawal(ctx context.Context, issuer *ca.Issuer, file declared.Entry) (ca.Step, error) {
	defer s.cfg.Membership.HoldKeys()()
	sites, lines := issuer.History().WithoutFile(issuer.Sites(), file)
	if len(lines) == 0 || s.transaction() != nil {
		return ca.Step{}, nil
	}
	plan, err := s.cfg.Membership.PlanSites(ctx, issuer, ca.SitesRequest{Sites: sites, OnlyClose: true})
	if err != nil {
		return ca.Step{}, err
	}
	if err := s.record(issuer, declared.Author{}); err != nil { // the history may lack the lines of the other issuer
		return ca.Step{}, err
	}
	if err := s.cfg.Membership.Commit(issuer, plan.Closing); err != nil {
		return ca.Step{}, err
	}
	s.cfg.Report.Audit(telemetry.Policy, s.cfg.Self.Certificate().Gateway, "",
		"%s, so the grants, tickets and pools of that file are withdrawn", s.describeDiscarded(file))
	// After an error, the withdrawal counts as the change of a command. The step is committed, and must be published.
	_ = s.record(issuer, declared.Author{Copy: file.Copy, Origin: file.Origin, RolledBack: true, Lines: lines})
	return plan.Closing, nil
}

// discardedVersion names a file that the current policy has just discarded, or returns "". The issuer whose version
// has won never had the other version, and learns of it only from the history.
func (s *Service) discardedVersion() string {
	issuer := s.cfg.Membership.Issuer()
	current := s.cfg.Registry.Policy()
	if issuer == nil || len(current.Replaces) == 0 {
		return ""
	}
	for _, file := range s.discardedFiles(issuer) {
		if trust.PolicyStamp(file.Policy).After(current.Replaces[0]) {
			return s.describeDiscarded(file)
		}
	}
	return ""
}

func (s *Service) describeDiscarded(file declared.Entry) string {
	return fmt.Sprintf("the rules that %s applied at %s are discarded, because %s signed a later version without knowing them",
		file.Copy.Name, file.Time.Format(time.RFC3339), s.cfg.Registry.Policy().By)
}
