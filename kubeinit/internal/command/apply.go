package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newPlan() *cobra.Command {
	var p cluster.Plan
	cmd := &cobra.Command{
		Use:     "plan [-f FILE] [-o PLAN]",
		Short:   "Show what apply would change",
		Example: "  kubeinit plan -f cluster.yaml -o change.plan",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return p.Run(cmd.Context(), console(cmd))
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &p.File)
	addSelection(cmd, &p.Selection)
	flags.StringVarP(&p.Out, "out", "o", "", "save the plan to `FILE`, for apply --plan")
	flags.BoolVar(&p.Redecide, "redecide", false, "recompute the decisions from new measurements: etcd timers, MTU, etcd leader, version")
	flags.Bool("json", false, "print JSON lines")
	return cmd
}

func newApply() *cobra.Command {
	var a cluster.Apply
	cmd := &cobra.Command{
		Use:   "apply [-f FILE] [--plan PLAN] [--yes]",
		Short: "Install the cluster, or converge it to the inventory",
		Long: `Apply inspects the hosts, shows the plan, asks for confirmation and makes the changes. It is idempotent: it
resumes an interrupted run, and changes nothing that already matches the inventory. If kubeadm fails on a host,
that step is rolled back on that host only. It never resets a host that has joined the cluster. If kubeadm was
interrupted on a host and left it half installed, the plan says DESTRUCTIVE and needs --allow-reset. A first
control plane that has only an unused CA keeps that CA and needs no reset.`,
		Example: `  kubeinit apply
  kubeinit apply -f cluster.yaml --plan change.plan
  kubeinit apply -f cluster.yaml --limit worker7,lagos`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.Run(cmd.Context(), console(cmd)) },
	}
	flags := cmd.Flags()
	addInventory(cmd, &a.File)
	addSelection(cmd, &a.Selection)
	flags.StringVar(&a.Plan, "plan", "", "saved plan `FILE`; abort if the changes now differ from it")
	flags.BoolVar(&a.Yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&a.Verbose, "verbose", false, "show each change of a first installation, instead of a summary")
	flags.BoolVar(&a.Redecide, "redecide", false, "recompute the decisions from new measurements: etcd timers, MTU, etcd leader, version")
	flags.Bool("json", false, "print JSON lines")
	flags.BoolVar(&a.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	flags.BoolVar(&a.KeepFailed, "keep-failed", false, "do not roll back a host that failed")
	flags.IntVar(&a.Parallel, "parallel", 0, "number of `HOSTS` to work on in parallel (default 16)")
	addDestructiveFlags(cmd, &a.Consent)
	return cmd
}
