package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// addInventory adds the flag that names the inventory.
func addInventory(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVarP(file, "file", "f", "", "inventory `FILE`")
	if err := cmd.MarkFlagRequired("file"); err != nil {
		panic(err) // the flag is defined above
	}
}

func addSelection(cmd *cobra.Command, l *cluster.Selection) {
	flags := cmd.Flags()
	flags.StringSliceVar(&l.Limit, "limit", nil, "change only these `HOSTS` or sites, separated by commas")
	flags.BoolVar(&l.SkipUnreachable, "skip-unreachable", false, "leave out hosts that are unreachable over SSH")
	addIgnore(cmd, l)
}

func addIgnore(cmd *cobra.Command, l *cluster.Selection) {
	cmd.Flags().StringSliceVar(&l.Ignore, "ignore", nil, "treat the preflight error `FINDING-ID` as a warning; may be repeated")
}

// addDestructiveFlags adds the flags of a command whose plan may destroy data.
func addDestructiveFlags(cmd *cobra.Command, c *cluster.Consent) {
	cmd.Flags().StringSliceVar(&c.Reset, "allow-reset", nil, "allow kubeadm reset on these hosts (`HOST`,...) to remove an interrupted kubeadm run; --yes does not")
	addNoBackup(cmd, c)
}

func addNoBackup(cmd *cobra.Command, c *cluster.Consent) {
	cmd.Flags().BoolVar(&c.NoBackup, "no-backup", false, "do not save a backup before data of a control plane is destroyed")
}

func addIdentity(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "identity", "", "age identity `FILE` (default ~/.config/kubeinit/backup.key)")
}
