package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// newAgentBackup returns the hidden command that the backup timer runs on a control plane.
func newAgentBackup() *cobra.Command {
	return &cobra.Command{
		Use: "backup FILE", Short: "Save a scheduled backup of this control plane if a backup is due", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := backup.ReadSchedule(args[0])
			if err != nil {
				return err
			}
			return s.Run(cmd.Context(), host.NewLocal(s.Host, nil), backup.LastFile, cmd.OutOrStdout())
		},
	}
}

func newBackup() *cobra.Command {
	var b cluster.Backup
	cmd := &cobra.Command{
		Use:   "backup [-f FILE] --out FILE [--identity FILE | --recipient KEY...]",
		Short: "Save an encrypted backup that outlives all control planes",
		Long: `Backup writes one file, encrypted with age: an etcd snapshot, the CAs, the service-account key, the keys of
encrypted Secrets and the cluster's decisions. It does not hold the contents of volumes. It also works without an
API server or etcd quorum. kubeinit restore rebuilds the control plane from it.

The file is encrypted to the inventory's backup.recipients and to this workstation's key or --identity, or only to
--recipient. A first backup without any key generates a key, with a warning. Keep a copy of that key away from this
workstation: no backup can be read without it. The last seven backups in the file stay as FILE.previous-N.`,
		Example: "  kubeinit backup -f cluster.yaml --out cluster.age",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return b.Run(cmd.Context(), console(cmd))
		},
	}
	addInventory(cmd, &b.File)
	addIdentity(cmd, &b.Identity)
	cmd.Flags().StringVarP(&b.Out, "out", "o", "", "`FILE` to write, with mode 0600")
	cmd.Flags().StringArrayVar(&b.Recipients, "recipient", nil, "encrypt to this age public `KEY` instead; can be repeated")
	cmd.MarkFlagsMutuallyExclusive("identity", "recipient")
	if err := cmd.MarkFlagRequired("out"); err != nil {
		panic(err) // the flag is defined above
	}
	return cmd
}
