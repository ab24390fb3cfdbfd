package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newRecover() *cobra.Command {
	var (
		p   paths
		req ctl.RecoverRequest
	)
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Create a new root CA on this gateway, after loss or theft of the old key",
		Long: `Recover reads the recovery secret from standard input, lists the members that it will certify, and
asks for confirmation. This gateway then holds the root CA (the authority) and is the only issuer of
its organisation. The members get new certificates without a restart. Unused tickets become invalid.

It prints the next recovery secret. Run it on one gateway only.`,
		Example: "  meshd recover --without gw-zurich\n  meshd recover --without gw-zurich --stolen",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return recoverMesh(cmd, &p, req) },
	}
	cmd.Flags().StringSliceVar(&req.Without, "without", nil, "`GATEWAY`,… to revoke")
	cmd.Flags().BoolVar(&req.Stolen, "stolen", false, "invalidate the old keys at once; members that are offline then need new tickets")
	return withConfirmation(&p, cmd)
}

func recoverMesh(cmd *cobra.Command, p *paths, req ctl.RecoverRequest) (err error) {
	if req.Secret, err = readSecret(cmd, "recovery secret"); err != nil {
		return err
	}
	plan, err := p.client().Recover(cmd.Context(), req)
	if err != nil {
		return explain(err, p)
	}
	out := cmd.OutOrStdout()
	behind := func(what string, names []string) {
		fate := "they are migrated if they reconnect before their certificates expire"
		if req.Stolen {
			fate = "they need new tickets"
		}
		if len(names) > 0 {
			fmt.Fprintf(out, "%s: %s; %s\n", what, strings.Join(names, ", "), fate)
		}
	}
	printListing(cmd, ctl.Listing{Members: plan.Members})
	for _, o := range plan.Organisations {
		fmt.Fprintln(out, "organisation", bounds(o))
	}
	var issuers []string
	for _, m := range plan.Members {
		if m.Issuer {
			issuers = append(issuers, m.Gateway)
		}
	}
	fmt.Fprintf(out, "\nThese stay members, and unused tickets become invalid. It cannot be undone.\nIssuers afterwards: %s\n", strings.Join(issuers, ", "))
	if req.Stolen {
		fmt.Fprintln(out, "A stolen gateway among them, or one that the attacker has added, stays too: name it with --without.")
	}
	behind("no answer now", plan.Behind)
	if err := confirm(cmd); err != nil {
		return err
	}
	// Printed before it takes effect: a secret that was never shown would make later recovery
	// impossible.
	req.Plan, req.Next = plan.Plan, overlay.NewRecoverySecret().Reveal()
	if _, err := fmt.Fprintf(out, "\nNEXT RECOVERY SECRET, shown this once and stored nowhere:\n\n  %s\n\n", req.Next); err != nil {
		return err
	}
	done, err := p.client().Recover(cmd.Context(), req)
	if err != nil {
		return cli.Hint(err, "keep both secrets; restart meshd and run meshd recover again, which reports if the old secret is used up")
	}
	fmt.Fprintf(out, "this gateway is the root CA now, and %d of %d members have switched to it\n", len(done.Members)-len(done.Behind), len(done.Members))
	behind("not switched", done.Behind)
	if len(issuers) == 1 || slices.ContainsFunc(issuers, func(name string) bool { return slices.Contains(done.Behind, name) }) {
		fmt.Fprintln(out, "next: meshd issuer add GATEWAY")
	}
	return nil
}
