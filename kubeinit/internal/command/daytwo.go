package command

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeconfig"
)

func newKubeconfig() *cobra.Command {
	var (
		file, out string
		o         certs.KubeconfigOptions
	)
	cmd := &cobra.Command{
		Use:   "kubeconfig -f FILE [--server NAME] [--ttl 24h] [--out FILE]",
		Short: "Issue a short-lived kubeconfig for an administrator",
		Long: `Kubeconfig generates a private key on this workstation, has the cluster sign a client certificate for it, and
prints both as a kubeconfig. The certificate expires after --ttl; the key is sent to no host. It has the rights of
the group kubeadm:cluster-admins.

With --server the kubeconfig names an API address other than the endpoint. That address must be in the API server's
certificate: see externalNames in the inventory.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			check := func(inv *inventory.Inventory) error {
				if _, err := o.Check(inv); err != nil || out == "" {
					return err
				}
				return kubeconfig.Check(out)
			}
			return opening{file: file, check: check}.use(cmd, func(ctx context.Context, s *session) error {
				o.User = holder()
				text, err := certs.Kubeconfig(ctx, s.inv, s.hosts, o)
				if err != nil {
					return err
				}
				if out != "" {
					name, err := kubeconfig.Save(out, text)
					if err == nil && name != "" {
						fmt.Fprintf(cmd.ErrOrStderr(), "merged into %s; its current context is now %s\n", out, name)
					}
					return err
				}
				_, err = io.Copy(cmd.OutOrStdout(), bytes.NewReader(text))
				return err
			})
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &file)
	flags.StringVar(&o.Server, "server", "", "`NAME` or address of the API, with or without a port (default: the endpoint)")
	flags.DurationVar(&o.TTL, "ttl", 24*time.Hour, "lifetime of the certificate, at least 10m")
	flags.StringVar(&out, "out", "", "write to `FILE`, with mode 0600, instead of standard output; an existing kubeconfig is merged")
	return cmd
}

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
		Use:   "renew -f FILE [HOST...]",
		Short: "Renew control-plane certificates",
		Long: `Renew has kubeadm renew all certificates of the named control planes (default: all), and restarts the components
that use them: one host and one component at a time, each after the previous one is ready. It does not start on a
host while an etcd member is unhealthy. It also works when all certificates have expired and no API server answers.
Then it renews the serving certificates of kubelets that have less than a year left.`,
		RunE: func(cmd *cobra.Command, names []string) error {
			o := opening{file: file, locked: true, breakLock: breakLock, check: func(inv *inventory.Inventory) error { return areControlPlanes(inv, names, file) }}
			return o.use(cmd, func(ctx context.Context, s *session) error {
				if err := certs.Renew(ctx, s.inv, s.hosts, names, lineTo(cmd)); err != nil {
					return err
				}
				certs.RenewKubelets(ctx, s.inv, s.hosts, names, lineTo(cmd))
				return nil
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&breakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	return cmd
}

// areControlPlanes refuses names on the command line that are none in the inventory.
func areControlPlanes(inv *inventory.Inventory, names []string, file string) error {
	for _, name := range names {
		if h := inv.Host(name); h == nil || !h.Is(inventory.ControlPlane) {
			return cli.Usage(fmt.Errorf("%s is not a control plane in %s", name, file))
		}
	}
	return nil
}

// lineTo prints the lines of a command's progress.
func lineTo(cmd *cobra.Command) func(string) {
	return func(line string) { fmt.Fprintln(cmd.OutOrStdout(), line) }
}

func newEtcd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "etcd",
		Short: "Save and restore etcd snapshots",
	}
	cmd.AddCommand(newEtcdSnapshot(), newEtcdRestore())
	return cmd
}

func newEtcdSnapshot() *cobra.Command {
	var file, out string
	cmd := &cobra.Command{
		Use:   "snapshot -f FILE --out FILE",
		Short: "Save an etcd snapshot",
		Long: `Snapshot has an etcd member save a snapshot, downloads it and verifies its digest. No copy stays on the host. The
file holds every Secret of the cluster, but not the files in /etc/kubernetes: CA, service-account key and encryption
keys; kubeinit backup saves those too. The output line works with sha256sum -c. After quorum loss, the most recent
remaining member is copied. kubeinit etcd restore restores the file.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return opening{file: file}.use(cmd, func(ctx context.Context, on *session) error {
				s, err := backup.SaveSnapshot(ctx, on.inv, on.hosts, out)
				if err != nil {
					return err
				}
				fmt.Fprintf(cmd.OutOrStdout(), "%s  %s\n", s.SHA256, out)
				fmt.Fprintf(cmd.ErrOrStderr(), "saved %d bytes of etcd from %s\n", s.Size, s.Host)
				return nil
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().StringVar(&out, "out", "", "`FILE` to write, with mode 0600")
	if err := cmd.MarkFlagRequired("out"); err != nil {
		panic(err) // the flag is there
	}
	return cmd
}
