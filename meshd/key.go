package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/overlay"
)

func newKey() *cobra.Command {
	var p paths
	cmd := &cobra.Command{
		Use: "key", Short: "Print this machine's public identity key, for ticket --for", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := p.load()
			if err != nil {
				return err
			}
			key, err := overlay.JoinKey(overlay.OpenDir(c.State))
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), key)
			}
			return explain(err, &p)
		},
	}
	p.addState(cmd)
	return cmd
}
