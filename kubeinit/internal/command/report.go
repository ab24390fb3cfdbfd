package command

import (
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
)

func newReport() *cobra.Command { return newReportWith(console) }

// newReportWith returns the command report. Tests pass their own console, to replace the hosts.
func newReportWith(console func(*cobra.Command) cluster.Console) *cobra.Command {
	var (
		file, runFlag string
		asJSON        bool
	)
	cmd := &cobra.Command{
		Use:   "report [-f FILE] [--run N]",
		Short: "Show the report of an earlier apply",
		Long: `Report shows the record of a kubeinit apply that is stored on the control planes: time and user, result, duration
of phases and hosts, versions, decisions, network measurements, failures, and the commands to roll it back. Any
reachable control plane will do. The last 20 runs are kept; runs that changed nothing are dropped first.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			number := 0 // cluster.Report takes 0 as the last run
			if runFlag != "last" {
				if number, err = strconv.Atoi(runFlag); err != nil || number < 1 {
					return cli.Usage(fmt.Errorf("--run %s: want the number of a run, or last", runFlag))
				}
			}
			return cluster.Report(cmd.Context(), console(cmd), file, number, func(all *report.File, run *report.Run) error {
				if asJSON {
					return textfmt.PrintJSON(cli.StdOf(cmd).Out, run)
				}
				return report.Render(cli.StdOf(cmd).Out, all, run)
			})
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &file)
	flags.StringVar(&runFlag, "run", "last", "`NUMBER` of a run, or last")
	flags.BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
