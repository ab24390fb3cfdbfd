package command

import (
	"errors"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// defaultInventory is the file that init writes.
const defaultInventory = "cluster.yaml"

// addInventory adds the flag --file, which names the inventory. It also sets the command's PreRunE, which explains a
// missing defaultInventory.
func addInventory(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVarP(file, "file", "f", defaultInventory, "inventory `FILE`")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("file") {
			return nil
		}
		if _, err := os.Stat(defaultInventory); errors.Is(err, fs.ErrNotExist) {
			const hint = "name the inventory with -f FILE, or write it: kubeinit init ADDRESS..."
			return cli.Usage(cli.Hint(errors.New("there is no file "+defaultInventory), hint))
		}
		return nil
	}
}

// addSelection adds the flags that choose the hosts of a run, and --ignore.
func addSelection(cmd *cobra.Command, selection *cluster.Selection) {
	flags := cmd.Flags()
	flags.StringSliceVar(&selection.Limit, "limit", nil, "change only these `HOSTS` or sites, separated by commas")
	flags.BoolVar(&selection.SkipUnreachable, "skip-unreachable", false, "leave out hosts that are unreachable over SSH")
	addIgnore(cmd, selection)
}

func addIgnore(cmd *cobra.Command, selection *cluster.Selection) {
	cmd.Flags().StringSliceVar(&selection.Ignore, "ignore", nil, "treat the preflight error `FINDING-ID` as a warning; may be repeated")
}

// addDestructiveFlags adds the flags of a command whose plan may destroy data.
func addDestructiveFlags(cmd *cobra.Command, c *cluster.Consent) {
	cmd.Flags().StringSliceVar(&c.Reset, "allow-reset", nil, "allow kubeadm reset on these hosts (`HOST`,...) to remove an interrupted kubeadm run; --yes does not")
	addNoBackup(cmd, c)
}

func addNoBackup(cmd *cobra.Command, c *cluster.Consent) {
	cmd.Flags().BoolVar(&c.NoBackup, "no-backup", false, "save no backup, not even before data of a control plane is destroyed")
}

func addIdentity(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "identity", "", "age identity `FILE` (default ~/.config/kubeinit/backup.key)")
}
