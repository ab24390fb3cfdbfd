package command

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newUpgrade() *cobra.Command {
	var u cluster.Upgrade
	cmd := &cobra.Command{
		Use:   "upgrade [-f FILE] [--dry-run] [--yes]",
		Short: "Upgrade Kubernetes to the version in the inventory",
		Long: `Upgrade brings a running cluster to a newer patch version or the next minor version of Kubernetes. Set version: in
the inventory first, and with source: bundle also the new bundle. Minor versions cannot be skipped, and downgrades
are not supported.

Every control plane saves an etcd snapshot. Then kubeadm upgrades the control planes one at a time. After that each
node, control planes first, is drained, gets the new kubelet, and is uncordoned and verified. To avoid downtime, a
workload needs a second replica and a graceful shutdown.

An interrupted upgrade resumes when it is run again. --dry-run shows what it would change.`,
		Example: `  kubeinit upgrade -f cluster.yaml --dry-run
  kubeinit upgrade -f cluster.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return u.Run(cmd.Context(), console(cmd)) },
	}
	flags := cmd.Flags()
	addInventory(cmd, &u.File)
	addSelection(cmd, &u.Selection)
	flags.BoolVar(&u.DryRun, "dry-run", false, "show what would be changed, and change nothing")
	flags.BoolVar(&u.Yes, "yes", false, "do not ask for confirmation")
	flags.Bool("json", false, "print JSON lines")
	flags.BoolVar(&u.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	flags.DurationVar(&u.Rollout.Drain.Timeout, "drain-timeout", 10*time.Minute, "how long draining one node may take")
	flags.BoolVar(&u.Rollout.Drain.Lose, "lose-pods", false, "also evict pods that no controller recreates")
	return cmd
}
