package command

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newKillSwitch() *cobra.Command {
	var p paths
	cmd := &cobra.Command{
		Use:   "killswitch",
		Short: "Block the traffic for an exit node until the gateway starts",
		Long: `Killswitch installs the nftables rules that keep the internet traffic of the LANs off the local uplink, if the
gateway had exitNode when it last ran. The unit ` + meshunit.KillSwitchName + ` runs it at boot, before the
network is up. A normal stop of the gateway and meshd cleanup remove the rules.`,
		Example: "  meshd killswitch --config /etc/meshd/meshd.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// The rules are installed even if the configuration is invalid. The gateway does not start then, so the rules
			// matter all the more. A successful load sets p.dir.
			_, configErr := p.load()
			installed, err := core.RestoreKillSwitch(core.OpenDir(cmp.Or(p.dir, p.state, defaultLocations().state)))
			switch {
			case installed:
				fmt.Fprintln(cmd.OutOrStdout(), "the kill switch is in force")
			case err == nil && configErr == nil:
				fmt.Fprintln(cmd.OutOrStdout(), "this gateway has not used an exit node, and needs no kill switch")
			}
			return cmp.Or(explain(err, &p), configErr)
		},
	}
	p.addState(cmd)
	return cmd
}
