package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

func newLeave() *cobra.Command {
	var p places
	return consenting(&p, &cobra.Command{
		Use: "leave", Short: "Take this gateway out of the mesh for good", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := p.client().Status(cmd.Context())
			if err != nil {
				return explain(err, &p)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s leaves mesh %s; its name and prefixes are free then.\n%s\n", s.Self.Gateway, s.Mesh.Name, noWayBack)
			if err := confirm(cmd); err != nil {
				return err
			}
			if err := p.client().Leave(cmd.Context()); err != nil {
				return cli.Hint(err, "another gateway must be an issuer and answer: meshd issuer list")
			}
			fmt.Fprintln(cmd.OutOrStdout(), "it has left\nnext: stop meshd, and delete its state directory")
			return nil
		},
	})
}
