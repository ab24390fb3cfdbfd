package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newEtcdRestore() *cobra.Command {
	var r cluster.Restore
	cmd := &cobra.Command{
		Use:   "restore [-f FILE] --from SNAPSHOT [--dead HOST,...]",
		Short: "Restore a plain etcd snapshot; prefer kubeinit restore",
		Long: `Restore does what kubeinit restore does while control planes are left, with a plain etcd snapshot instead of a
backup. A snapshot has no keys, so it cannot rebuild a cluster that has lost all control planes.`,
		Example: "  kubeinit etcd restore -f cluster.yaml --from now.db --dead master02,master03",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return r.FromSnapshot(cmd.Context(), console(cmd)) },
	}
	addRestoreFlags(cmd, &r, "`SNAPSHOT` written by kubeinit etcd snapshot or etcdctl snapshot save")
	addNoBackup(cmd, &r.Consent)
	return cmd
}

// addRestoreFlags adds the flags that both restore commands have. fromUsage is the help text of --from.
func addRestoreFlags(cmd *cobra.Command, r *cluster.Restore, fromUsage string) {
	flags := cmd.Flags()
	addInventory(cmd, &r.File)
	flags.StringVar(&r.From, "from", "", fromUsage)
	flags.StringSliceVar(&r.Dead, "dead", nil, "control planes (`HOST`,...) that are unreachable and will not come back with their data")
	flags.BoolVar(&r.Yes, "yes", false, "do not ask for confirmation")
	flags.Bool("json", false, "print JSON lines")
	flags.BoolVar(&r.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	if err := cmd.MarkFlagRequired("from"); err != nil {
		panic(err) // the flag is defined above
	}
}

func newRestore() *cobra.Command {
	var (
		r        cluster.Restore
		identity string
	)
	cmd := &cobra.Command{
		Use:   "restore [-f FILE] --from BACKUP [--identity FILE]",
		Short: "Restore the cluster from a backup, also on new control planes",
		Long: `Restore brings the cluster back to the state of a file that kubeinit backup wrote. API changes made after the
backup are lost. It shows the plan, asks for confirmation, and resumes if it was interrupted.

If all control planes are lost, name new or reinstalled machines in the inventory; their names and addresses may
differ from the old ones. Restore rebuilds the first with the old CA, keys and data, and then does what apply does.
Workers reconnect without a reset, and their pods keep running. Workers that are unreachable are left to a later apply.

If control planes are left, restore replaces their etcd data and encryption keys, and keeps the old data directory.
After quorum loss the remaining members still have their data, and backup can read it:

  kubeinit backup -f cluster.yaml --out now.age
  kubeinit restore -f cluster.yaml --from now.age --dead cp2,cp3

Control planes named by --dead leave the cluster. If two of them start again with their old data, they revive the
old etcd cluster. Reinstall them, or start them one at a time, each followed by kubeinit reset -f FILE HOST
with the others left out of the inventory; apply then joins them again.`,
		Example: "  kubeinit restore -f cluster.yaml --from cluster.age --identity backup.key",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return r.FromBackup(cmd.Context(), console(cmd), identity) },
	}
	addRestoreFlags(cmd, &r, "`BACKUP` written by kubeinit backup")
	addIdentity(cmd, &identity)
	addDestructiveFlags(cmd, &r.Consent)
	addIgnore(cmd, &r.Selection)
	return cmd
}
