package command

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/apiproxy"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
)

// newAgentTenants returns the commands that run on the nodes of a test bed.
func newAgentTenants() *cobra.Command {
	// onNode returns a command that reads the node's isolation settings, and passes them to run with the node's nftables table.
	onNode := func(use, short string, run func(*cobra.Command, isolation.Config, *isolation.Table) error) *cobra.Command {
		return &cobra.Command{Use: use, Short: short, Args: cobra.NoArgs, RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := isolation.ReadConfig(isolation.ConfigFile)
			if err != nil {
				return err
			}
			return run(cmd, c, isolation.NewTable(c, isolation.StateDir, isolation.NFT{}))
		}}
	}
	cmd := &cobra.Command{Use: "tenants", Short: "Isolate and expire tenants"}
	cmd.AddCommand(
		onNode("cni", "Confine a pod, as a CNI plug-in", func(cmd *cobra.Command, _ isolation.Config, t *isolation.Table) error {
			return isolation.Plugin(cmd.Context(), t, cli.StdOf(cmd).Getenv, cmd.InOrStdin(), cmd.OutOrStdout())
		}),
		onNode("isolate", "Exchange the addresses of tenants' pods with the other nodes", func(cmd *cobra.Command, c isolation.Config, t *isolation.Table) error {
			api := isolation.NewAPI(c.Endpoint, kube.Dir+"/pki/ca.crt", apiproxy.IdentityFile)
			return isolation.NewDaemon(t, api, slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil))).Run(cmd.Context())
		}),
		&cobra.Command{
			Use: "expire", Short: "Suspend the tenants whose lifetime has ended", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				names, err := tenant.Expire(cmd.Context(), tenant.Plane{Host: host.NewLocal("localhost", nil)}, time.Now())
				for _, name := range names {
					fmt.Fprintf(cmd.OutOrStdout(), "tenant %s has expired: its access is revoked, and its pods are being stopped\n", name)
				}
				return err
			},
		},
	)
	return cmd
}
