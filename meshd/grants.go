package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newGrants() *cobra.Command {
	cmd := newListing("grants", "List the prefixes granted to each gateway, or release some", (*ctl.Client).Grants)
	cmd.AddCommand(newRelease())
	return cmd
}

func newRelease() *cobra.Command {
	var p paths
	return withConfirmation(&p, &cobra.Command{
		Use: "release GATEWAY CIDR...", Short: "Remove prefixes from a gateway's grant; it stays a member", Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			prefixes, err := parsePrefixes(args[1:])
			if err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			fmt.Fprintf(out, "%s will lose %s. Remove that from its meshd.yaml, or it will not start.\n", args[0], joinPrefixes(prefixes))
			if err := confirm(cmd); err != nil {
				return err
			}
			g, err := p.client().Narrow(cmd.Context(), ctl.GrantRequest{Gateway: args[0], Prefixes: prefixes})
			if err == nil {
				fmt.Fprintf(out, "gateway %s of site %s has now %v\n", g.Gateway, g.Site, g.Prefixes)
				printPending(out, g)
			}
			return explain(err, &p)
		},
	})
}
