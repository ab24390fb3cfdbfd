package command

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newCleanup() *cobra.Command {
	var p paths
	cmd := &cobra.Command{
		Use:   "cleanup",
		Short: "Remove the routes and rules that a gateway has left on the host",
		Long: `Cleanup restores the host after the gateway has stopped or crashed, and will not start
again: it removes the gateway's routes, nftables table and kernel WireGuard interface, and restores
sysctls. Packets for other sites then follow the default route, unencrypted. Keys and configuration stay.

Until then, the host rejects those packets, also after a reboot. Cleanup refuses while the gateway runs.
If the state directory is gone, cleanup still removes the unreachable routes and the rules.`,
		Example: "  systemctl stop meshd && meshd cleanup",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := p.load()
			if err != nil {
				return err
			}
			config := c.Config
			config.Store = core.OpenDir(c.State)
			switch err := core.Cleanup(config); {
			case errors.Is(err, core.ErrStateInUse), errors.Is(err, fs.ErrExist):
				return cli.Hint(err, "stop the gateway that has the interface first: systemctl stop meshd; "+
					"if that gateway has crashed and its state is gone, delete the interface with ip link delete")
			case err != nil:
				return explain(err, &p)
			}
			if _, err := os.Stat(c.State); err != nil {
				fmt.Fprintf(cmd.OutOrStdout(), "the host has no unreachable routes or rules of this gateway; %s is missing, "+
					"so sysctls and LAN routes that a crash has left stay until the next boot\n", c.State)
				return nil
			}
			fmt.Fprintln(cmd.OutOrStdout(), "the host has no routes, rules or sysctls of this gateway")
			return nil
		},
	}
	p.addState(cmd)
	return cmd
}
