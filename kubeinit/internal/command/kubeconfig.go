package command

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newKubeconfig() *cobra.Command {
	var (
		file, out string
		o         certs.KubeconfigOptions
	)
	cmd := &cobra.Command{
		Use:   "kubeconfig [-f FILE] [--server NAME] [--ttl 24h] [--out FILE]",
		Short: "Issue a short-lived kubeconfig for an administrator",
		Long: `Kubeconfig generates a private key on this workstation, has the cluster sign a client certificate for it, and
prints both as a kubeconfig. The certificate expires after --ttl; the key is sent to no host. It has the rights of
the group kubeadm:cluster-admins.

If the inventory has expose: [api], the kubeconfig names the first of externalNames. Otherwise it names the endpoint,
which only the nodes resolve. --server names another address, which must be in the API server's certificate.`,
		Example: "  kubeinit kubeconfig --out ~/.kube/config",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			mergedContext, err := cluster.IssueKubeconfig(cmd.Context(), console(cmd), file, out, o)
			if err == nil && mergedContext != "" {
				fmt.Fprintf(cmd.ErrOrStderr(), "merged into %s; its current context is now %s\n", out, mergedContext)
			}
			return err
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &file)
	flags.StringVar(&o.Server, "server", "", "`NAME` or address of the API, with or without a port")
	flags.DurationVar(&o.TTL, "ttl", 24*time.Hour, "lifetime of the certificate, at least 10m")
	flags.StringVarP(&out, "out", "o", "", "write to `FILE`, with mode 0600, instead of standard output; an existing kubeconfig is merged")
	return cmd
}
