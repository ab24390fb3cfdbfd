package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newRecover() *cobra.Command {
	var req ctl.RecoverRequest
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Create a new root CA on this gateway, after loss or theft of the old key",
		Long: `Recover reads the recovery secret from standard input, lists the members that it will certify, and
asks for confirmation. This gateway then holds the root CA (the authority) and is the only issuer of
its organisation. The members get new certificates without a restart. Unused tickets become invalid.

It prints the next recovery secret. Run it on one gateway only.`,
		Example: "  meshd recover --without gw-zurich\n  meshd recover --without gw-zurich --stolen",
		Args:    cobra.NoArgs,
	}
	cmd.Flags().StringSliceVar(&req.Without, "without", nil, "`GATEWAY|SITE`,… to revoke")
	cmd.Flags().BoolVar(&req.Stolen, "stolen", false, "invalidate the old keys at once; members that are offline then need new tickets")
	return changing(new(paths), cmd, func(t *target, _ []string) (change, error) { return checkRecover(t, req) })
}

// checkRecover prepares meshd recover and meshd rotate authority. Both replace the root CA key. The recovery secret,
// which meshd init has printed, authorises that. A secret works once, so each recovery also creates the next secret.
//
// ctl.Recover is called twice. The first call has no Plan, and is a dry run that returns the affected members and a Plan.
// After the user has confirmed, the second call passes that Plan and the next secret.
func checkRecover(t *target, req ctl.RecoverRequest) (_ change, err error) {
	if t.MultiParty() {
		return change{}, cli.Hint(errors.New("a multi-party root CA has no recovery secret, and its keys cannot be replaced"),
			"for a new issuer: "+addIssuerCommand(t.Status))
	}
	// With --stolen, this gateway need not be a member: an attacker with an issuing key may have revoked every gateway.
	if !req.Stolen {
		if err := t.CheckMember(); err != nil {
			return change{}, err
		}
	}
	req.Without = t.otherGateways(req.Without)
	if req.Secret, err = readSecret(t.cmd, "recovery secret"); err != nil {
		return change{}, err
	}
	plan, err := ctl.Recover.Do(t.cmd.Context(), t.client, req)
	if err != nil {
		return change{}, err
	}
	out := t.cmd.OutOrStdout()
	printListing(out, ctl.Listing{Members: plan.Members}, coloured(t.cmd))
	for _, o := range plan.Organisations {
		fmt.Fprintln(out, "organisation", organisationSummary(o))
	}
	var done core.Recovery
	return change{
		effects: recoveryEffects(t, req, plan),
		act: func() (err error) {
			// The next secret is printed before it takes effect. A secret that was never shown would make later recovery impossible.
			req.Plan = plan.Plan
			req.Next = core.NewRecoverySecret().Reveal()
			if _, err := fmt.Fprintf(out, "\nNEXT RECOVERY SECRET, shown this once and stored nowhere:\n\n  %s\n\n", req.Next); err != nil {
				return err
			}
			done, err = ctl.Recover.Do(t.cmd.Context(), t.client, req)
			return cli.Hint(err, "keep both secrets, and run the same command again with the old one: if it was used, the new one is valid and meshd finishes the recovery by itself")
		},
		verify: func() (string, error) { return recoveryReport(req, done), nil },
	}, nil
}

// otherGateways expands the names of --without: it replaces each site by its gateways. It leaves this gateway out of its
// site, so that this gateway stays a member.
func (t *target) otherGateways(names []string) (out []string) {
	others := meshResolver(t.Status)
	others.known = others.known[1:] // the first entry is this gateway
	for _, name := range names {
		if name == t.Self.Gateway { // the daemon refuses this name, unless another organisation has a gateway with the name
			out = append(out, name)
		} else {
			out = append(out, others.gateways(name)...)
		}
	}
	return out
}

func recoveryEffects(t *target, req ctl.RecoverRequest, plan core.Recovery) []string {
	after := issuerNames(plan.Members)
	// demoted are the present issuers that stay members but lose that role.
	demoted := slices.DeleteFunc(t.otherIssuers(), func(name string) bool { return slices.Contains(after, name) || slices.Contains(req.Without, name) })
	return []string{
		"\nThese stay members. It cannot be undone.",
		"All " + ticketsEnd,
		when(len(req.Without) > 0, "Revoked: "+strings.Join(req.Without, ", ")),
		"Issuers afterwards: " + strings.Join(after, ", "),
		when(len(demoted) > 0, "No longer issuers: "+strings.Join(demoted, ", ")),
		"The new root CA key is stored on this gateway, online. The old key becomes invalid, also in files of meshd authority export.",
		when(t.Self.Excluded != "", "WARNING: this gateway was "+string(t.Self.Excluded)+". Continue only if the attacker did that."),
		when(req.Stolen, "A stolen gateway among them, or one that the attacker has added, stays too: name it with --without."),
		membersBehind("no answer now", plan.Behind, req),
	}
}

func recoveryReport(req ctl.RecoverRequest, done core.Recovery) string {
	issuers := issuerNames(done.Members)
	// Behind are the members that have not switched to the new root CA. The report suggests another issuer if this
	// gateway is the only issuer, or if an issuer is among those members.
	isBehind := func(name string) bool { return slices.Contains(done.Behind, name) }
	needsIssuer := len(issuers) == 1 || slices.ContainsFunc(issuers, isBehind)
	lines := []string{
		fmt.Sprintf("this gateway is the root CA now, and %d of %d members have switched to it", len(done.Members)-len(done.Behind), len(done.Members)),
		membersBehind("not switched", done.Behind, req),
		when(needsIssuer, "next: meshd issuer add GATEWAY"),
		"to keep the new root CA key offline: meshd authority export FILE",
	}
	return strings.Join(slices.DeleteFunc(lines, func(line string) bool { return line == "" }), "\n")
}

// membersBehind returns a line that begins with what, and says what happens to the members that miss a recovery.
// It returns "" if there are no such members.
func membersBehind(what string, names []string, req ctl.RecoverRequest) string {
	fate := "they are migrated if they reconnect within a year"
	if req.Stolen {
		fate = "they need new tickets"
	}
	return when(len(names) > 0, fmt.Sprintf("%s: %s; %s", what, strings.Join(names, ", "), fate))
}

func issuerNames(members []core.Member) (names []string) {
	for _, m := range members {
		if m.Issuer {
			names = append(names, m.Gateway)
		}
	}
	return names
}
