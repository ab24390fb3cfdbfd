package command

import (
	"fmt"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/apiproxy"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/hostport"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// newAgent returns the hidden commands that run on the hosts of a cluster. kubeinit copies its own binary to the hosts,
// and that copy is the agent. kubeinit starts the agent over SSH, or installs a service or a timer that starts the agent.
func newAgent() *cobra.Command {
	agent := &cobra.Command{Use: "agent", Short: "Internal commands that kubeinit runs on hosts", Hidden: true}
	agent.AddCommand(
		newAgentTenants(),
		&cobra.Command{
			Use: "hostports", Short: "Restore the hostPort rules of the running pods", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				return hostport.Restore(cmd.Context(), hostport.CacheDir, hostport.Plugin)
			},
		},
		&cobra.Command{Use: "probe", Short: "Probe the paths to other hosts, as requested on standard input", Args: cobra.NoArgs, RunE: serveProbe},
		&cobra.Command{
			Use: "work", Short: "Run commands and write files, as requested on standard input", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				return host.ServeAgent(cmd.InOrStdin(), cli.StdOf(cmd).Out)
			},
		},
		&cobra.Command{Use: "prove", Short: "The same as probe; the verification of a cluster uses this name", Args: cobra.NoArgs, RunE: serveProbe},
		&cobra.Command{
			Use: "renew CLUSTER NODE ADDRESS", Short: "Renew the certificates of this control plane if they are due", Args: cobra.ExactArgs(3),
			RunE: func(cmd *cobra.Command, args []string) error {
				address, err := netip.ParseAddr(args[2])
				if err != nil {
					return cli.Usage(err)
				}
				return certs.RenewOwn(cmd.Context(), args[0], host.NewLocal(args[1], nil), address, func(line string) { fmt.Fprintln(cmd.OutOrStdout(), line) })
			},
		},
		&cobra.Command{
			Use: "apiproxy FILE | apiproxy learn FILE | apiproxy status SOCKET", Short: "Proxy connections to the nearest API server", Args: cobra.RangeArgs(1, 2),
			RunE: func(cmd *cobra.Command, args []string) error {
				return apiproxy.Main(cmd.Context(), args, cmd.OutOrStdout(), cmd.ErrOrStderr())
			},
		},
	)
	return agent
}

func serveProbe(cmd *cobra.Command, _ []string) error {
	return probe.Serve(cmd.Context(), cmd.InOrStdin(), cli.StdOf(cmd).Out)
}
