package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func newSchema() *cobra.Command {
	return &cobra.Command{
		Use:     "schema",
		Short:   "Print the JSON schema of the inventory, for completion in editors",
		Example: "  kubeinit schema > inventory.json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return textfmt.PrintUnescapedJSON(cmd.OutOrStdout(), inventory.JSONSchema())
		},
	}
}
