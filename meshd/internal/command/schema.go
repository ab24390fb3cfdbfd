package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/orgfile"
)

func newSchema() *cobra.Command {
	var organisation bool
	cmd := &cobra.Command{
		Use:     "schema",
		Short:   "Print the JSON schema of meshd.yaml, for completion in editors",
		Example: "  meshd schema > meshd.json\n  meshd schema --organisation > organisation.json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if organisation {
				return textfmt.PrintUnescapedJSON(cmd.OutOrStdout(), orgfile.JSONSchema())
			}
			return textfmt.PrintUnescapedJSON(cmd.OutOrStdout(), conf.JSONSchema())
		},
	}
	cmd.Flags().BoolVar(&organisation, "organisation", false, "print the schema of the organisation file instead")
	return cmd
}
