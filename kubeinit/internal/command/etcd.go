package command

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newEtcd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "etcd",
		Short: "Save and restore etcd snapshots, and defragment etcd",
	}
	cmd.AddCommand(newEtcdSnapshot(), newEtcdRestore(), newEtcdDefrag())
	return cmd
}

func newEtcdSnapshot() *cobra.Command {
	var file, out string
	cmd := &cobra.Command{
		Use:   "snapshot [-f FILE] --out FILE",
		Short: "Save a plain etcd snapshot; prefer kubeinit backup",
		Long: `Snapshot has an etcd member save a snapshot, downloads it and verifies its digest. No copy stays on the host. The
file holds every Secret of the cluster, but not the files in /etc/kubernetes: CA, service-account key and encryption
keys; kubeinit backup saves those too. The output line works with sha256sum -c. After quorum loss, the most recent
remaining member is copied. kubeinit etcd restore restores the file. The last seven snapshots in the file stay as
FILE.previous-N.`,
		Example: "  kubeinit etcd snapshot -f cluster.yaml --out now.db",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.SaveSnapshot(cmd.Context(), console(cmd), file, out, func(s etcd.Snapshot) {
				fmt.Fprintf(cmd.OutOrStdout(), "%s  %s\n", s.SHA256, out)
				fmt.Fprintf(cmd.ErrOrStderr(), "saved %d bytes of etcd from %s\n", s.Size, s.Host)
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().StringVarP(&out, "out", "o", "", "`FILE` to write, with mode 0600")
	if err := cmd.MarkFlagRequired("out"); err != nil {
		panic(err) // the flag is defined above
	}
	return cmd
}

func newEtcdDefrag() *cobra.Command {
	var o cluster.Options
	cmd := &cobra.Command{
		Use:   "defrag [-f FILE]",
		Short: "Defragment etcd, and clear the alarm NOSPACE",
		Long: `Defrag frees the unused space in the database of each etcd member, one member at a time. A member serves no
request meanwhile. If etcd has reached its quota, defrag also compacts the history of revisions and clears the alarm.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.Defragment(cmd.Context(), console(cmd), o)
		},
	}
	addInventory(cmd, &o.File)
	cmd.Flags().BoolVar(&o.Yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&o.BreakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	return cmd
}
