package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newReset() *cobra.Command {
	var r cluster.Reset
	cmd := &cobra.Command{
		Use:   "reset [-f FILE] [HOST...] [--dry-run]",
		Short: "Roll back kubeinit's changes on some or all hosts",
		Long: `Reset removes the hosts from the cluster and restores their state from before kubeinit: files, units, kernel
parameters, routes, firewall tables. It follows each host's journal, so it also works after an interrupted apply.
It prints what it destroys, saves a backup before it resets a control plane, drains the named nodes, and deletes
nothing across a mount point. It refuses hosts of another cluster. Resetting the last control plane destroys the
cluster. At a terminal, reset asks first. Without a terminal, it needs --yes, except with --dead.

With --dead the hosts are not contacted: a working control plane removes their Node and
their etcd member. It refuses a host whose etcd member or kubelet still runs.`,
		Example: `  kubeinit reset -f cluster.yaml worker3 --dry-run
  kubeinit reset -f cluster.yaml cp1 --dead`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Hosts = args
			return r.Run(cmd.Context(), console(cmd))
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &r.File)
	flags.BoolVar(&r.Yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&r.DryRun, "dry-run", false, "show what would be lost, and change nothing")
	addNoBackup(cmd, &r.Consent)
	flags.BoolVar(&r.NoDrain, "no-drain", false, "do not evict the pods of the named nodes first")
	flags.BoolVar(&r.Dead, "dead", false, "the hosts are unreachable and will not come back")
	flags.BoolVar(&r.KeepLent, "keep-lent", false, "do not revoke the lent nodes with the last control plane, because a restore follows")
	flags.Bool("json", false, "print JSON lines")
	flags.BoolVar(&r.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	return cmd
}
