package acl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// An issuer applies an organisation file in two phases, so that neither an error nor a crash leaves the file half applied.
// First the issuer runs all checks, signs the new policy, and stores the results as one transaction. That write is the commit.
// RunChanges then carries out the stored transaction in the background.

// ApplyFile commits the plan of a file by one write, and returns once the new policy is in effect here or ctx has ended.
// After an error nothing has changed. Otherwise RunChanges carries out the whole plan, also after a restart.
func (s *Service) ApplyFile(ctx context.Context, f meshtypes.OrganisationFile, opts meshtypes.FileOptions) (FilePlan, error) {
	issuer, err := s.settledIssuer(ctx)
	if err != nil {
		return FilePlan{}, err
	}
	plan, t, err := s.commitFile(ctx, issuer, f, opts)
	if err != nil {
		return FilePlan{}, err
	}
	select {
	case <-t.signed:
	case <-ctx.Done():
	case <-s.cfg.Stopped:
	}
	return plan, nil
}

// setTimeout bounds Set, which waits for an earlier transaction and for its own.
const setTimeout = 2 * overdueAfter

// Set applies the present document with another ACL, and returns once that ACL is in effect here. It signs a new policy even
// if the ACL is unchanged. If confirmWithin is not zero, the issuer rolls the ACL back unless Confirm is called within that time.
func (s *Service) Set(text string, confirmWithin time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), setTimeout)
	defer cancel()
	if err := s.checkSigner(); err != nil {
		return err
	}
	issuer, err := s.settledIssuer(ctx)
	if err != nil {
		return err
	}
	opts := meshtypes.FileOptions{Source: meshtypes.FileSource{File: "policy", ACLLine: 1}, ConfirmWithin: confirmWithin}
	t, err := s.commitACL(ctx, issuer, text, opts)
	if err != nil {
		return err
	}
	select {
	case <-t.signed:
		return t.failure
	case <-s.cfg.Stopped:
		return loop.Closed(s.cfg.Stopped)
	case <-ctx.Done():
		waits, _ := s.progress()
		return errors.New("the policy is committed, and the issuer waits for " + waits)
	}
}

// commitFile plans a file, stores the plan as a transaction, and wakes RunChanges.
//
// It refuses a stale file, which would undo a change that was made since the file's base.
// It also refuses a plan that needs a review, unless opts.Reviewed is the ID of exactly that plan.
// If an earlier transaction has put its policy into effect but is not finished, the new transaction replaces that transaction.
func (s *Service) commitFile(
	ctx context.Context, issuer *ca.Issuer, f meshtypes.OrganisationFile, opts meshtypes.FileOptions,
) (FilePlan, *transaction, error) {
	defer s.cfg.Membership.HoldKeys()()
	if err := s.checkNotApplying(); err != nil {
		return FilePlan{}, nil, err
	}
	// Record the earlier changes first, so that the history does not attribute them to this file.
	seen, err := s.observe(issuer, s.pendingAuthor())
	if err != nil {
		return FilePlan{}, nil, err
	}
	plan, err := s.planFile(ctx, issuer, seen, f, opts)
	needsReview := plan.NeedsConsent || opts.Reviewed != ""
	switch {
	case err != nil:
		return plan, nil, err
	case len(plan.Reversals) > 0 && f.Base != "":
		return plan, nil, fmt.Errorf("%w: %s", ErrStaleFile, strings.Join(plan.Reversals, "; "))
	case needsReview && opts.Reviewed != plan.ID:
		return plan, nil, ErrNotReviewed
	}
	t, err := s.commit(ctx, issuer, plan, opts)
	return plan, t, err
}

// commitACL is commitFile for the present document with another ACL. Such a file cannot be stale, and needs no consent.
func (s *Service) commitACL(ctx context.Context, issuer *ca.Issuer, text string, opts meshtypes.FileOptions) (*transaction, error) {
	defer s.cfg.Membership.HoldKeys()()
	if err := cmp.Or(s.checkNotApplying(), s.checkCanSet()); err != nil {
		return nil, err
	}
	seen, err := s.observe(issuer, s.pendingAuthor())
	if err != nil {
		return nil, err
	}
	plan, err := s.planFile(ctx, issuer, seen, meshtypes.OrganisationFile{Document: s.documentWith(text)}, opts)
	if err == nil && opts.ConfirmWithin > 0 {
		err = s.checkTrial()
	}
	if err != nil {
		return nil, err
	}
	plan.Signs = true
	return s.commit(ctx, issuer, plan, opts)
}

// commit stores a plan as a transaction, and wakes RunChanges. The caller holds the keys.
func (s *Service) commit(ctx context.Context, issuer *ca.Issuer, plan FilePlan, opts meshtypes.FileOptions) (*transaction, error) {
	t, err := s.newTransaction(issuer, plan, opts)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil { // The request has ended, so the operator would never see the new tickets.
		return nil, err
	}
	if err := state.SaveJSON(s.cfg.Self.Store, fileTransaction, t); err != nil {
		return nil, err
	}
	if s.transaction() != nil {
		s.auditAbandoned("a later file")
	}
	s.begin(t)
	return t, nil
}

// newTransaction turns a plan into a transaction. If the plan has a new policy, newTransaction signs that policy, but does not
// put it into effect.
func (s *Service) newTransaction(issuer *ca.Issuer, plan FilePlan, opts meshtypes.FileOptions) (*transaction, error) {
	t := &transaction{
		Epoch: issuer.Delegation().Epoch, Author: plan.author, Revoked: plan.keys, Closing: plan.Closing, Opening: plan.Opening,
		Stamp: s.cfg.Policies.Stamp(), Signers: &signerChange{Added: plan.added, Appointed: plan.Appointed},
	}
	if !plan.Signs {
		return t, nil
	}
	next := s.nextPolicy(plan.signed, plan.keys)
	next.Replaces = s.cfg.Policies.Current().History()
	raw, err := issuer.SignPolicy(next)
	if err != nil {
		return nil, err
	}
	verified, err := s.cfg.Self.Root.VerifyPolicy(raw)
	if err != nil {
		return nil, err
	}
	t.Policy = raw
	t.Stamp = verified.Stamp
	t.Author.Policy = verified.Stamp[:]
	if opts.ConfirmWithin > 0 {
		t.Trial = new(s.nextTrial(next, opts.ConfirmWithin))
		t.Trial.add(plan, t.Signers)
		t.Signers = nil // The signer list only grows, so the trial keeps the new signers until the confirmation.
	}
	return t, nil
}

// settledIssuer returns the issuer once its state is fit to be compared with a file. It waits until the transaction in
// progress has ended or is overdue, and then calls caughtUpIssuer.
func (s *Service) settledIssuer(ctx context.Context) (*ca.Issuer, error) {
	for t := s.transaction(); t != nil && !t.isOverdue(); t = s.transaction() {
		if !loop.Sleep(ctx, changePoll) {
			return nil, ctx.Err()
		}
	}
	return s.caughtUpIssuer(ctx)
}

// caughtUpIssuer returns the issuer of this gateway, after fetching the ledgers, signer lists and policy of the other members.
func (s *Service) caughtUpIssuer(ctx context.Context) (*ca.Issuer, error) {
	if err := s.catchUp(ctx); err != nil {
		return nil, err
	}
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return nil, ca.ErrNotIssuer
	}
	return issuer, s.awaitLastFile(ctx, issuer)
}

// lastFileWait is how long an issuer waits for the policy of a file that another issuer has applied. That policy may be lost.
const lastFileWait = 5 * time.Second

// awaitLastFile waits for the policy of the last file in the history, because the ledger can arrive before the policy.
func (s *Service) awaitLastFile(ctx context.Context, issuer *ca.Issuer) error {
	entries := issuer.History().Entries // the latest first
	if len(entries) == 0 || len(entries[0].Policy) != len(trust.PolicyStamp{}) {
		return nil // The last change has signed no policy.
	}
	waiting, cancel := context.WithTimeout(ctx, lastFileWait)
	defer cancel()
	for trust.PolicyStamp(entries[0].Policy).After(s.cfg.Policies.Stamp()) {
		if !loop.Sleep(waiting, changePoll) {
			break
		}
	}
	return ctx.Err()
}

// signerChange is what a file adds to the signer list. Its JSON form is stored.
type signerChange struct {
	Added     []trust.Signer `json:"added,omitempty"`     // the keys of present issuers, which only need to be listed
	Appointed []string       `json:"appointed,omitempty"` // the names of members that must first become issuers
}

// appoint makes each of the named members an issuer, and then a signer. The caller does not hold the keys.
func (s *Service) appoint(ctx context.Context, gateways []string) error {
	for _, name := range gateways {
		err := s.cfg.Membership.AddIssuer(ctx, name)
		if err == nil {
			err = s.AddSigner(name)
		}
		if err != nil {
			return fmt.Errorf("%s has not become a signer; apply the file again when it runs: %w", name, err)
		}
	}
	return nil
}
