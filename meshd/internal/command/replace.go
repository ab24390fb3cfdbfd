package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newReplace() *cobra.Command {
	var p paths
	cmd := &cobra.Command{
		Use: "replace GATEWAY|SITE", Short: "Print a ticket for a machine that replaces a gateway", Args: cobra.ExactArgs(1),
		Long: `Replace prints a ticket with the name, site, prefixes and roles of a gateway, and cancels this
issuer's earlier unused tickets for that name. The old machine keeps forwarding until the new one runs.`,
		Example: "  meshd replace gw-lagos > ticket",
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := newTarget(cmd, &p)
			if err == nil {
				err = replace(t, args[0])
			}
			return explain(err, &p)
		},
	}
	p.addRun(cmd)
	return withJSON(cmd)
}

// replace is meshd replace. It prints a ticket with the name, site and grant of a gateway, and revokes nothing itself.
// The machine that joins with the ticket takes the gateway's place when it first runs. Until then the gateway has two
// machines, and a further ticket copies the grant of the newer machine.
func replace(t *target, name string) error {
	machines, err := t.members(name)
	if err != nil {
		return err
	}
	if name, err = memberResolver(machines).gateway(name); err != nil {
		return err
	}
	if name == t.Self.Gateway {
		return cli.Hint(errors.New("an issuer cannot replace itself: the new machine would not be an issuer"), "run this on another issuer; to add one: "+addIssuerCommand(t.Status))
	}
	policy, err := t.currentPolicy()
	if err != nil {
		return err
	}
	m := machines[len(machines)-1]
	req := core.TicketRequest{Site: m.Site, Gateway: name, Prefixes: m.Prefixes, Relay: m.Relay, Exit: m.Exit, Domains: m.Domains}
	ticket, notes, err := createSoleTicket(t.cmd.Context(), t.client, req)
	if err != nil {
		return err
	}
	printEffects(t.cmd.ErrOrStderr(), append(replacementEffects(t, machines, policy), notes...))
	return printTicket(t.cmd, ticket)
}

// createSoleTicket makes a ticket, and cancels this issuer's other open tickets for the same gateway.
// notes has a line for each of those tickets, which says whether it was cancelled.
func createSoleTicket(ctx context.Context, client *ctl.Client, req core.TicketRequest) (ticket ctl.Ticket, notes []string, _ error) {
	// The earlier tickets are listed first and cancelled last, so that a refused request changes nothing.
	earlier, err := ctl.ListTickets.Do(ctx, client, ctl.None{})
	if err == nil {
		ticket, err = ctl.CreateTicket.Do(ctx, client, req)
	}
	if err != nil {
		return ticket, nil, err
	}
	name := req.Gateway
	for _, old := range earlier.Tickets {
		if old.Gateway != name || !old.Used.IsZero() || time.Now().After(old.Expiry) { // for another gateway, used or expired
			continue
		}
		note := fmt.Sprintf("The earlier ticket %.8s for %s is cancelled.", old.ID, name)
		if _, err := ctl.CancelTicket.Do(ctx, client, ctl.Name(old.ID)); err != nil {
			note = fmt.Sprintf("WARNING: the earlier ticket %.8[1]s for %[2]s is not cancelled: %[3]v; meshd tickets cancel %.8[1]s", old.ID, name, err)
		}
		notes = append(notes, note)
	}
	return ticket, notes, nil
}

// replacementEffects tells the operator what happens to the old machine, machines[0], and what to copy from it.
func replacementEffects(t *target, machines []core.Member, policy core.Policy) []string {
	old := machines[0]
	state := "does not answer now; if it returns, it forwards"
	if isUp(t.Status, old.Gateway) {
		state = "is up now; it forwards"
	}
	effects := []string{
		fmt.Sprintf("The old %s %s and renews its certificate until the new one runs.", old.Gateway, state),
		when(len(machines) > 1, "Another machine has joined under this name and has not run yet. Wipe it: this ticket does not revoke it."),
		"The new machine gets its own ID and overlay address. The ticket does not bring these; copy them, or make them again:",
		"  /etc/meshd, with meshd.yaml and the keys of OpenVPN routers",
		"  wireguard-*.key and openvpn-*.time in the state directory; without them WireGuard peers need new configurations",
		"  its route sets (meshd routeset list --json) and its audit log (meshd events)",
	}
	if old.Issuer {
		effects = append(effects, t.issuerReplacementEffects(old.Gateway, policy)...)
	}
	return effects
}

// issuerReplacementEffects returns the additional warnings for replacing an issuer. A ticket passes on neither the issuing
// key nor the right to sign the document, and the old machine keeps both.
func (t *target) issuerReplacementEffects(gateway string, policy core.Policy) []string {
	effects := []string{
		t.howToAppointAgain(gateway),
		"The new issuer is not a signer until you run meshd issuer add " + gateway + " on a signer.",
		when(isOnlySigner(policy, gateway),
			"WARNING: only the old "+gateway+" can sign the organisation's document. Before you use this ticket, run there: meshd issuer add "+t.Self.Gateway),
	}
	return append(effects, t.issuerKeyWarnings("the old "+gateway)...)
}

// howToAppointAgain says how the machine that replaces an issuer gets that role, which needs the root CA key.
func (t *target) howToAppointAgain(gateway string) string {
	const lead = "The new gateway is not an issuer until: "
	add := "meshd issuer add " + gateway
	switch {
	case t.MultiParty():
		return lead + addIssuerCommand(t.Status)
	case t.hasRootKey():
		return lead + add + ", on this gateway"
	case t.mayHaveRootKeyElsewhere():
		return lead + add + ", on the gateway with the root CA key.\n" +
			"If that key is lost with the old machine, start the new one, and then run here: meshd recover && " + add
	}
	return lead + add + ", on the gateway with the root CA key"
}

// issuerEffectsOfTicket is for meshd ticket, whose ticket also replaces a member if it has that member's name.
// If that member is an issuer, issuerEffectsOfTicket returns the same warnings about the issuer as meshd replace.
func issuerEffectsOfTicket(cmd *cobra.Command, p *paths, ticket ctl.Ticket) []string {
	if _, replaces := replacedMember(ticket); !replaces {
		return nil
	}
	var policy core.Policy
	t, err := newTarget(cmd, p)
	if err == nil {
		policy, err = t.currentPolicy()
	}
	if err != nil {
		return []string{fmt.Sprintf("warning: whether %s is an issuer or the only signer is unknown: %v", ticket.Gateway, err)}
	}
	if !slices.Contains(t.otherIssuers(), ticket.Gateway) {
		return nil
	}
	return t.issuerReplacementEffects(ticket.Gateway, policy)
}

// replacedMember returns the member that a machine replaces when it joins with the ticket t, and whether there is such a
// member. A reusable ticket replaces no member.
func replacedMember(t ctl.Ticket) (core.Member, bool) {
	i := slices.IndexFunc(t.Existing, func(m core.Member) bool { return m.Gateway == t.Gateway })
	if i < 0 || t.Uses != 0 {
		return core.Member{}, false
	}
	return t.Existing[i], true
}
