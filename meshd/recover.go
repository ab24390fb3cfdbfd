package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newRecover() *cobra.Command {
	var (
		p   places
		req ctl.RecoverRequest
	)
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Make this gateway the authority, after the loss or theft of the old one",
		Long: `Recover reads the recovery secret from standard input, shows the members that it will vouch for, and
asks. Then this gateway is the authority and the only issuer of its organisation, and those members
get new certificates while they run. Open tickets are void.
It prints the next recovery secret. Type it on one gateway only.`,
		Example: "  meshd recover --without gw-zurich\n  meshd recover --without gw-zurich --stolen",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return recoverMesh(cmd, &p, req) },
	}
	cmd.Flags().StringSliceVar(&req.Without, "without", nil, "`GATEWAY`,… that are removed")
	cmd.Flags().BoolVar(&req.Stolen, "stolen", false, "end the old keys at once; members that are away need new tickets then")
	return consenting(&p, cmd)
}

func recoverMesh(cmd *cobra.Command, p *places, req ctl.RecoverRequest) (err error) {
	if req.Secret, err = readSecret(cmd, "recovery secret"); err != nil {
		return err
	}
	plan, err := p.client().Recover(cmd.Context(), req)
	if err != nil {
		return explain(err, p)
	}
	out := cmd.OutOrStdout()
	behind := func(what string, names []string) {
		fate := "they follow if they are back before their certificates end"
		if req.Stolen {
			fate = "they need new tickets"
		}
		if len(names) > 0 {
			fmt.Fprintf(out, "%s: %s; %s\n", what, strings.Join(names, ", "), fate)
		}
	}
	printHoldings(cmd, ctl.Holdings{Members: plan.Members})
	for _, o := range plan.Organisations {
		fmt.Fprintln(out, "organisation", bounds(o))
	}
	var issuers []string
	for _, m := range plan.Members {
		if m.Issuer {
			issuers = append(issuers, m.Gateway)
		}
	}
	fmt.Fprintf(out, "\nThese stay members, and open tickets are void. It cannot be undone.\nIssuers afterwards: %s\n", strings.Join(issuers, ", "))
	if req.Stolen {
		fmt.Fprintln(out, "A stolen gateway among them, or one that its thief has added, stays too: name it with --without.")
	}
	behind("no answer now", plan.Behind)
	if err := confirm(cmd); err != nil {
		return err
	}
	// Shown before it counts: a secret that nobody has seen would end all recoveries.
	req.Plan, req.Next = plan.Plan, overlay.NewRecoverySecret().Reveal()
	if _, err := fmt.Fprintf(out, "\nNEXT RECOVERY SECRET, shown this once and stored nowhere:\n\n  %s\n\n", req.Next); err != nil {
		return err
	}
	done, err := p.client().Recover(cmd.Context(), req)
	if err != nil {
		return cli.Hint(err, "keep both secrets; restart meshd and recover again, which says if the old one is used")
	}
	fmt.Fprintf(out, "the authority is here now, and %d of %d members have followed\n", len(done.Members)-len(done.Behind), len(done.Members))
	behind("not followed", done.Behind)
	if len(issuers) == 1 || len(done.Behind) > 0 {
		fmt.Fprintln(out, "next: meshd issuer add GATEWAY")
	}
	return nil
}
