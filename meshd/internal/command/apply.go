package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newApply() *cobra.Command {
	var flags planFlags
	cmd := flags.add(onIssuer(&cobra.Command{
		Use: "apply FILE", Short: "Change this organisation to what a file says", Args: cobra.ExactArgs(1),
		Long: `Apply makes all changes of meshd plan as one transaction, and prints a ticket for each new gateway
and pool. It asks before it revokes anything or adds a signer. It refuses a file that lacks a change
of another administrator. It fails if a running gateway refuses the rules, or enforces no ACL. A second run
changes nothing.`,
		Example: `  meshd apply organisation.yaml --confirm-within 5m
  meshd apply organisation.yaml --as ci --yes`,
	}, func(t *target, args []string) error { return applyFile(t, args[0], flags) }))
	cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	return cmd
}

func applyFile(t *target, name string, flags planFlags) error {
	p, err := makePlan(t, name, flags)
	if err != nil {
		return err
	}
	preview := t.cmd.OutOrStdout()
	if wantsJSON(t.cmd) {
		preview = t.cmd.ErrOrStderr()
	}
	printPlan(preview, p, false)
	if err := p.checkBase(); err != nil {
		return err
	}
	if p.planned.NeedsConsent {
		if err := confirm(t.cmd); err != nil {
			return err
		}
	}
	p.request.Reviewed = p.planned.ID
	applied, err := ctl.ApplyFile.Do(t.cmd.Context(), t.client, p.request)
	if _, answered := errors.AsType[*ctl.Error](err); err != nil && !answered {
		return cli.Hint(err, lostAnswerHint(p.planned.Tickets))
	}
	if err != nil {
		return err
	}
	p.Tickets = applied.Tickets
	p.Unconfirmed = p.request.ConfirmWithin > 0 && p.planned.Signs
	err = p.awaitEffect(t, applied)
	err = cmp.Or(printResult(t.cmd, p, printApplied), err, p.checkRevokedKeys(t), checkEnforced(t)) // a ticket is shown only once, so also after an error
	if err == nil && len(p.Changes) > 0 && !wantsJSON(t.cmd) {
		fmt.Fprintln(t.cmd.ErrOrStderr(), "the changes are applied")
	}
	return err
}

// lostAnswerHint says how to go on if the issuer may have committed a file whose tickets were not printed.
// The flag --new-tickets keeps the open ticket of a pool, because playbooks pass that flag in every run.
func lostAnswerHint(tickets []overlay.TicketStatus) string {
	var gateways, pools []string
	for _, t := range tickets {
		if t.Uses == 0 {
			gateways = append(gateways, t.Gateway)
		} else {
			pools = append(pools, t.Gateway)
		}
	}
	hint := "the issuer applies either all of the file or nothing; once it runs, meshd plan shows which"
	if len(tickets) == 0 {
		return hint
	}
	hint += "; if the file is applied, replace the tickets that were not printed: "
	if len(pools) > 0 {
		hint += "find the new ticket of each pool (" + abbreviate(pools) + ") in meshd tickets, run meshd tickets cancel ID, and "
	}
	return hint + "apply the file again" + when(len(gateways) > 0, " with --new-tickets")
}

// awaitEffect follows the issuer through a committed file, until the running gateways show all of it.
func (p *organisationPlan) awaitEffect(t *target, applied ctl.AppliedFile) (err error) {
	p.Down, err = p.awaitDocument(t)
	opens := len(p.planned.Granted)+len(p.planned.Tickets) > 0
	if err != nil && opens && !errors.Is(err, errDiscarded) {
		return fmt.Errorf("%w; the new grants and tickets take effect once these gateways enforce the rules, or are down", err)
	}
	if err := cmp.Or(err, t.awaitTransaction()); err != nil {
		return err
	}
	for _, g := range applied.Grants {
		if err := t.reportGrant(g, lastGrant(applied.Grants, g.Gateway)); err != nil {
			return err
		}
	}
	return nil
}

// awaitTransaction waits until the issuer has carried out the last file.
func (t *target) awaitTransaction() error {
	var p overlay.Policy
	err := t.await(installWait, func(ctl.Status) (err error) {
		if p, err = ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{}); err != nil || p.Applying == "" {
			return err
		}
		return cli.Hint(errors.New("the file is committed, and the issuer waits for "+p.Applying), "the issuer goes on by itself, and meshd status warns until it has finished")
	})
	if err == nil && p.ApplyError != "" {
		return errors.New(p.ApplyError)
	}
	return err
}

// lastGrant returns what a gateway has after all changes.
func lastGrant(grants []ctl.Grant, gateway string) (last ctl.Grant) {
	for _, g := range grants {
		if g.Gateway == gateway {
			last = g
		}
	}
	return last
}

// checkEnforced returns an error if a gateway does not enforce the rules.
func checkEnforced(t *target) error {
	p, err := ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{})
	if err != nil || len(p.Unenforced) == 0 {
		return err
	}
	return cli.Hint(errors.New("the file is applied, but "+unenforcedReport(p.Unenforced)),
		"meshd status on these gateways shows why; with keepHost, a gateway leaves nftables alone")
}

// awaitDocument waits until the running gateways have the document, and returns the gateways that are down.
func (p *organisationPlan) awaitDocument(t *target) (down []string, _ error) {
	if p.planned.Signs {
		return t.awaitSignature()
	}
	return t.awaitPolicy(repeatOnOldestIssuer)
}

// checkRevokedKeys returns an error if the holder of a key that the plan revokes still has access to some gateways.
func (p *organisationPlan) checkRevokedKeys(t *target) error {
	old := slices.DeleteFunc(slices.Clone(p.policy.KeepRevokedKeys), p.removes)
	if len(old) == 0 || len(p.planned.Revoked) == 0 {
		return nil
	}
	return cli.Hint(fmt.Errorf("the file is applied, but these gateways accept a revoked issuing key until they are upgraded: %s", abbreviate(old)),
		stolenIssuerFix(t.Status, p.planned.Revoked[0].Gateway))
}

// reportGrant waits until a running gateway shows its last certificate, and prints a change of its grant.
func (t *target) reportGrant(change, last ctl.Grant) error {
	isShown := func(m overlay.Member) bool {
		return m.Gateway == last.Gateway && grantText(m.Prefixes, m.Roles()) == grantText(last.Prefixes, last.Roles)
	}
	err := t.await(rolloutWait, func(s ctl.Status) error {
		all, err := ctl.ListGrants.Do(t.cmd.Context(), t.client, ctl.None{})
		shown := slices.ContainsFunc(all.Members, isShown)
		change.Pending = when(last.Gateway != s.Self.Gateway && !isUp(s, last.Gateway), "it does not answer")
		if err != nil || shown || change.Pending != "" {
			return err
		}
		return fmt.Errorf("%s runs, but does not use its new certificate", last.Gateway)
	})
	if err == nil {
		fmt.Fprintf(t.cmd.ErrOrStderr(), "%s: ", change.Gateway)
		printPending(t.cmd.ErrOrStderr(), change)
	}
	return err
}

func printApplied(w io.Writer, p *organisationPlan, _ bool) {
	for _, t := range p.Tickets {
		fmt.Fprintf(w, "ticket for %s, good until %s:\n%s\n", t.Gateway, t.Expiry.Local().Format(cli.TimeLayout), t.Text)
	}
	printEffects(w, []string{
		downReport(p.Down),
		when(p.Unconfirmed, fmt.Sprintf("the file is rolled back in %v, unless you run here: meshd policy confirm", p.request.ConfirmWithin)),
	})
}
