package plugin

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func newSchema() *cobra.Command {
	return &cobra.Command{
		Use:     "schema",
		Short:   "Print the JSON schema of an experiment file, for completion in editors",
		Example: "  kubectl planet schema > experiment.json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return textfmt.PrintUnescapedJSON(cmd.OutOrStdout(), manifest.JSONSchema())
		},
	}
}
