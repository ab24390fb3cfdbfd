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
		Short: "Keep the traffic of the mesh off the uplinks until the gateway starts",
		Long: `Killswitch installs the unreachable routes and nftables rules of the gateway's last run. They keep the packets
for other sites, and for an exit node, off the uplinks. The unit ` + meshunit.KillSwitchName + ` runs it at boot,
before the network is up. It changes nothing while the gateway runs. Only meshd cleanup removes the routes and rules.`,
		Example: "  meshd killswitch --config /etc/meshd/meshd.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// The rules are installed even if the configuration is invalid. The gateway does not start then, so the rules
			// matter all the more. A successful load sets p.dir.
			_, configErr := p.load()
			store := core.OpenDir(cmp.Or(p.dir, p.state, defaultLocations().state))
			installed, err := core.RestoreProtection(store)
			switch {
			case installed && err == nil:
				fmt.Fprintln(cmd.OutOrStdout(), "the kill switch is in force")
			case err == nil && configErr == nil:
				fmt.Fprintln(cmd.OutOrStdout(), "nothing is installed: this gateway has not run with an interface, or was cleaned up")
			}
			return cmp.Or(explain(err, &p), configErr)
		},
	}
	p.addState(cmd)
	return cmd
}
