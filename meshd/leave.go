package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

func newLeave() *cobra.Command {
	var p paths
	return withConfirmation(&p, &cobra.Command{
		Use: "leave", Short: "Remove this gateway from the mesh permanently", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := p.client().Status(cmd.Context())
			if err != nil {
				return explain(err, &p)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s will leave mesh %s; its name and prefixes can then be reused.\n%s\n", s.Self.Gateway, s.Mesh.Name, irreversible)
			if err := confirm(cmd); err != nil {
				return err
			}
			if err := p.client().Leave(cmd.Context()); err != nil {
				return cli.Hint(err, "another gateway must be a reachable issuer: meshd issuer list")
			}
			fmt.Fprintln(cmd.OutOrStdout(), "it has left\nnext: stop meshd, and delete its state directory")
			return nil
		},
	})
}
