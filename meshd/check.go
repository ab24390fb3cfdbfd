package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

func newCheck() *cobra.Command {
	return &cobra.Command{
		Use:   "check FILE",
		Short: "Validate a configuration file",
		Long: `Check reads a configuration file as meshd run would, and prints every error with its line number. It
needs no daemon and changes nothing. Exit code 3 means that the file has errors.`,
		Example: "  meshd check " + conf.DefaultFile,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := conf.Load(args[0])
			if errs, ok := errors.AsType[conf.Faults](err); ok {
				return cli.Faults(errs)
			}
			if err != nil {
				return explain(err, &paths{config: args[0]})
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s: no faults\n", args[0])
			return nil
		},
	}
}
