package command

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newInit() *cobra.Command {
	var o cluster.Init
	var add bool
	cmd := &cobra.Command{
		Use:   "init [USER@]ADDRESS[:PORT]...",
		Short: "Write a first inventory for some machines",
		Long: `Init logs in to the machines, changes nothing there, and writes an inventory with comments. Machines with an RTT of
at most 5 ms share a site. Three machines of one site become the control planes, or else the first machine that is
large enough. The ranges of nodes, pods and Services overlap no route of a machine. A user other than root needs sudo.
Init never replaces a file. With --add, it adds the machines to an inventory as workers with mesh: node, and keeps all
other lines.`,
		Example: "  kubeinit init 203.0.113.10 203.0.113.11 ubuntu@198.51.100.9",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			fileFlag := ""
			if o.File != defaultInventory {
				fileFlag = " -f " + host.Quote(o.File)
			}
			out := cmd.OutOrStdout()
			if add {
				added, err := cluster.AddHosts(cmd.Context(), console(cmd), o.File, args)
				if err != nil {
					return err
				}
				fmt.Fprintf(out, "%s\nadded to %s; read it, and then run:\n  kubeinit apply%s\n", added, o.File, fileFlag)
				return nil
			}
			o.Targets = args
			return o.Run(cmd.Context(), console(cmd), func(text []byte) {
				fmt.Fprintf(out, "%s\nwrote %s; read it, and then run:\n", text, o.File)
				fmt.Fprintf(out, "  kubeinit apply%s\n", fileFlag)
				fmt.Fprintf(out, "  kubeinit kubeconfig%s --out ~/.kube/config\n", fileFlag)
			})
		},
	}
	cmd.Flags().StringVarP(&o.File, "file", "f", defaultInventory, "inventory `FILE` to write")
	cmd.Flags().StringVar(&o.Name, "name", "cluster1", "`NAME` of the cluster")
	cmd.Flags().BoolVar(&add, "add", false, "add the machines to an existing inventory")
	cmd.MarkFlagsMutuallyExclusive("add", "name")
	return cmd
}
