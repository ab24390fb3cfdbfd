package command

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// defaultInventory is the file that init writes.
const defaultInventory = "cluster.yaml"

// commandsWithDefaultInventory read defaultInventory if the flag --file is absent. The other commands have no default, so
// that none of them removes or replaces something in the cluster of the current directory by accident.
var commandsWithDefaultInventory = []string{"check", "plan", "apply", "status", "kubeconfig"}

// addInventory adds the flag --file, which names the inventory. It also sets the command's PreRunE, which handles a
// missing flag: PreRunE chooses defaultInventory or, for a command without a default, makes the flag required.
func addInventory(cmd *cobra.Command, file *string) {
	usage := fmt.Sprintf("inventory `FILE`; required, but %s default to %s",
		textfmt.Enumerate(commandsWithDefaultInventory, "and"), defaultInventory)
	cmd.Flags().StringVarP(file, "file", "f", "", usage)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("file") {
			return nil
		}
		if !slices.Contains(commandsWithDefaultInventory, cmd.Name()) {
			return cmd.MarkFlagRequired("file") // cobra then names all missing flags at once
		}
		if _, err := os.Stat(defaultInventory); errors.Is(err, fs.ErrNotExist) {
			const hint = "name the inventory with -f FILE, or write it: kubeinit init ADDRESS..."
			return cli.Usage(cli.Hint(errors.New("there is no file "+defaultInventory), hint))
		}
		*file = defaultInventory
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
