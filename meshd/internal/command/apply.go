package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newApply() *cobra.Command {
	var flags planFlags
	var ttl time.Duration
	cmd := flags.add(onIssuer(&cobra.Command{
		Use: "apply FILE", Short: "Change this organisation to what a file says", Args: cobra.ExactArgs(1),
		Long: `Apply signs the document in a file of meshd export, changes the grants, and prints a ticket for
each new gateway and pool. It asks before it revokes anything or adds a signer. It fails if a
running gateway refuses the document, or if a gateway enforces no ACL. A second run changes nothing.`,
	}, func(t *target, args []string) error { return applyFile(t, args[0], flags, ttl) }))
	cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	cmd.Flags().Duration(confirmFlag, 0, "roll back default, imports and acl unless meshd policy confirm runs within this time")
	cmd.Flags().DurationVar(&ttl, "ttl", overlay.DefaultTicketTTL, "how long the new tickets are valid")
	return cmd
}

func applyFile(t *target, name string, flags planFlags, ttl time.Duration) error {
	within, err := confirmWithin(t.cmd)
	if err != nil {
		return err
	}
	if ttl <= 0 {
		return cli.Usage(fmt.Errorf("--ttl %v: want a time above zero, such as 7d", ttl))
	}
	p, err := makePlan(t, name, flags)
	if err != nil {
		return err
	}
	preview := t.cmd.OutOrStdout()
	if wantsJSON(t.cmd) {
		preview = t.cmd.ErrOrStderr()
	}
	printPlan(preview, p, false)
	if within > 0 && p.revokes() {
		return cli.Hint(errors.New("no rollback undoes a revocation or a withdrawal; nothing was changed"), "apply those changes without --"+confirmFlag)
	}
	cancelsRollback := p.policy.Unconfirmed && within == 0
	if p.revokes() || cancelsRollback || len(p.membership.Cancel)+len(p.document.Added)+len(p.appoint) > 0 {
		if err := confirm(t.cmd); err != nil {
			return err
		}
	}
	err = p.applyInOrder(t, within, ttl)
	if err != nil && !p.changed {
		return err
	}
	err = cmp.Or(printResult(t.cmd, p, printApplied), err, p.checkRevokedKeys(t), checkEnforced(t)) // a ticket is shown only once, so also after an error
	if err == nil && len(p.Changes) > 0 && !wantsJSON(t.cmd) {
		fmt.Fprintln(t.cmd.ErrOrStderr(), "the changes are applied")
	}
	return err
}

// applyInOrder closes first and opens last, so that no packet passes that both the old and the new file deny.
func (p *organisationPlan) applyInOrder(t *target, within, ttl time.Duration) error {
	unfinished := func(err error) error {
		return cli.Hint(err, "the changes before this one are made; another meshd apply does the rest")
	}
	if err := p.withdraw(t); err != nil {
		return unfinished(err)
	}
	if err := p.applyDocument(t, within); err != nil {
		return err
	}
	p.changed = true
	if err := p.remove(t, true); err != nil {
		return unfinished(err)
	}
	var err error
	p.Down, err = p.awaitDocument(t)
	if err != nil && len(p.membership.Grant)+len(p.membership.Tickets) > 0 {
		return fmt.Errorf("%w; the new grants and tickets are not made", err)
	}
	if err != nil {
		return err
	}
	return unfinished(p.grant(t, ttl))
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
	if p.document.Signs {
		return t.awaitSignature()
	}
	return t.awaitPolicy(repeatOnOldestIssuer)
}

// checkRevokedKeys returns an error if the holder of a key that the plan revokes still has access to some gateways.
func (p *organisationPlan) checkRevokedKeys(t *target) error {
	old := slices.DeleteFunc(slices.Clone(p.policy.KeepRevokedKeys), p.removes)
	if len(old) == 0 || len(p.document.Revoked) == 0 {
		return nil
	}
	return cli.Hint(fmt.Errorf("the file is applied, but these gateways accept a revoked issuing key until they are upgraded: %s", abbreviate(old)),
		stolenIssuerFix(t.Status, p.document.Revoked[0].Gateway))
}

func (p *organisationPlan) applyDocument(t *target, within time.Duration) error {
	ctx := t.cmd.Context()
	p.request.ConfirmWithin = within
	for _, s := range p.document.Revoked {
		p.request.Revoke = append(p.request.Revoke, s.Key)
	}
	if _, err := ctl.ApplyDocument.Do(ctx, t.client, p.request); err != nil {
		return err
	}
	p.Unconfirmed = within > 0 && p.document.Signs
	for _, name := range p.appoint {
		if _, err := ctl.AddIssuer.Do(ctx, t.client, ctl.Name(name)); err != nil {
			return err
		}
	}
	return nil
}

// withdraw cancels the tickets, removes the members that are no issuers, and releases the grants.
func (p *organisationPlan) withdraw(t *target) error {
	for _, ticket := range p.membership.Cancel {
		if _, err := ctl.CancelTicket.Do(t.cmd.Context(), t.client, ctl.Name(ticket.ID)); err != nil {
			return err
		}
	}
	if err := p.remove(t, false); err != nil {
		return err
	}
	for _, r := range p.membership.Withdraw {
		g, err := ctl.ReleaseGrant.Do(t.cmd.Context(), t.client, ctl.GrantRequest(r))
		if err != nil {
			return err
		}
		g.ChangedRoles = overlay.Roles{} // its configuration needs nothing for them
		if err := t.reportGrant(g); err != nil {
			return err
		}
	}
	return nil
}

// remove removes the issuers among the members to be removed, or the other members. The document has to revoke the key of
// an issuer first.
func (p *organisationPlan) remove(t *target, issuers bool) error {
	ctx := t.cmd.Context()
	for _, m := range p.membership.Remove {
		if m.Issuer != issuers {
			continue
		}
		if m.Issuer {
			if _, err := ctl.RevokeIssuer.Do(ctx, t.client, ctl.Name(m.Gateway)); err != nil && !isUnknown(err) {
				return err
			}
		}
		if _, err := ctl.RemoveMember.Do(ctx, t.client, ctl.Name(m.Gateway)); err != nil {
			return err
		}
	}
	return nil
}

// grant adds the grants, and creates the tickets.
func (p *organisationPlan) grant(t *target, ttl time.Duration) error {
	ctx := t.cmd.Context()
	for _, r := range p.membership.Grant {
		g, err := ctl.AddGrant.Do(ctx, t.client, ctl.GrantRequest(r))
		if err != nil {
			return err
		}
		if err := t.reportGrant(g); err != nil {
			return err
		}
	}
	for _, r := range p.membership.Tickets {
		r.TTL = ttl
		ticket, err := ctl.CreateTicket.Do(ctx, t.client, ctl.TicketRequest(r))
		if err != nil {
			return fmt.Errorf("ticket for %s: %w", r.Gateway, err)
		}
		p.Tickets = append(p.Tickets, ticket)
	}
	return nil
}

// reportGrant prints a changed grant, and waits for it.
func (t *target) reportGrant(g ctl.Grant) error {
	fmt.Fprintf(t.cmd.ErrOrStderr(), "%s: ", g.Gateway)
	printPending(t.cmd.ErrOrStderr(), g)
	return t.awaitGrant(g)
}

// awaitGrant waits until a running gateway shows its new certificate. Only then are its withdrawn prefixes free.
func (t *target) awaitGrant(g ctl.Grant) error {
	return t.await(rolloutWait, func(s ctl.Status) error {
		all, err := ctl.ListGrants.Do(t.cmd.Context(), t.client, ctl.None{})
		shown := slices.ContainsFunc(all.Members, func(m overlay.Member) bool {
			return m.Gateway == g.Gateway && grantText(m.Prefixes, m.Roles()) == grantText(g.Prefixes, g.Roles)
		})
		if err != nil || shown || !isUp(s, g.Gateway) {
			return err
		}
		return fmt.Errorf("%s runs, but does not use its new certificate", g.Gateway)
	})
}

func printApplied(w io.Writer, p *organisationPlan, _ bool) {
	for _, t := range p.Tickets {
		fmt.Fprintf(w, "ticket for %s, good until %s:\n%s\n", t.Gateway, t.Expiry.Local().Format(cli.TimeLayout), t.Text)
	}
	printEffects(w, []string{
		downReport(p.Down),
		when(p.Unconfirmed, fmt.Sprintf("default, imports and acl are rolled back in %v, unless you run here: meshd policy confirm", p.request.ConfirmWithin)),
	})
}
