package command

import (
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newCerts() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "certs",
		Short: "Manage control-plane certificates",
	}
	cmd.AddCommand(newCertsRenew())
	return cmd
}

func newCertsRenew() *cobra.Command {
	var (
		file      string
		breakLock bool
	)
	cmd := &cobra.Command{
		Use:   "renew [-f FILE] [HOST...]",
		Short: "Renew control-plane certificates now; kubeinit apply renews those that are due",
		Long: `Renew has kubeadm renew all certificates of the named control planes (default: all), and restarts the components
that use them: one host and one component at a time, each after the previous one is ready. It does not start on a
host while an etcd member is unhealthy. It also works when all certificates have expired and no API server answers.
Then it renews the serving certificates of kubelets that have less than 18 months left. It also replaces a
client certificate that a kubelet has failed to rotate.`,
		RunE: func(cmd *cobra.Command, names []string) error {
			return cluster.RenewCertificates(cmd.Context(), console(cmd), file, names, breakLock)
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&breakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	return cmd
}
