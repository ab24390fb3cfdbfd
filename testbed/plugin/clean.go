package plugin

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/runner"
)

func newClean(c *connection) *cobra.Command {
	return &cobra.Command{
		Use:     "clean DIRECTORY",
		Short:   "Delete the objects that a killed run left in the cluster",
		Long:    "Delete the objects that carry the label of the experiment whose results are in DIRECTORY. The results stay.",
		Example: "  kubectl planet clean hello-results",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := results.Open(args[0])
			if err != nil {
				return err
			}
			defer d.Close()
			if d.State.Target == local.Target { // the pods have ended with their process
				fmt.Fprintln(cmd.OutOrStdout(), "nothing to delete")
				return nil
			}
			engine, _, err := c.openCluster(cmd)
			if err != nil {
				return err
			}
			deleted, err := runner.Clean(cmd.Context(), engine, d)
			if err == nil && d.State.ID != "" { // without an ID, no experiment has begun in the directory
				var pods []string
				pods, err = engine.RemoveImages(cmd.Context(), d.State.ID)
				deleted = append(deleted, pods...)
			}
			for _, name := range deleted {
				fmt.Fprintln(cmd.OutOrStdout(), name, "deleted")
			}
			if err == nil && len(deleted) == 0 {
				fmt.Fprintln(cmd.OutOrStdout(), "nothing to delete")
			}
			return err
		},
	}
}
