package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
)

func newKubeconfig() *cobra.Command {
	var (
		file, out string
		o         certs.KubeconfigOptions
	)
	cmd := &cobra.Command{
		Use:   "kubeconfig -f FILE [--server NAME] [--ttl 24h] [--out FILE]",
		Short: "Make a short-lived access to the cluster for an administrator",
		Long: `Kubeconfig makes a private key here, has the cluster sign a certificate for it, and prints both in a
kubeconfig. The certificate ends by itself; the key is on no host. The cluster gives it the rights of the group
kubeadm:cluster-admins.

With --server the file names another address of the API than the endpoint, one that is in the API's certificate:
see externalNames in the inventory.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return opening{file: file}.use(cmd, func(ctx context.Context, s *session) error {
				o.User = holder()
				text, err := certs.Kubeconfig(ctx, s.inv, s.hosts, o)
				if err != nil {
					return err
				}
				if out != "" {
					return replaceFile(out, 0o600, func(w io.Writer) error {
						_, err := w.Write(text)
						return err
					})
				}
				_, err = io.Copy(cmd.OutOrStdout(), bytes.NewReader(text))
				return err
			})
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &file)
	flags.StringVar(&o.Server, "server", "", "`NAME` or address of the API, with or without a port (default: the endpoint)")
	flags.DurationVar(&o.TTL, "ttl", 24*time.Hour, "how long it lasts, at least 10m")
	flags.StringVar(&out, "out", "", "write to `FILE`, with mode 0600, instead of standard output")
	return cmd
}

func newCerts() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "certs",
		Short: "Look after the certificates of control planes",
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
		Short: "Renew the certificates of control planes",
		Long: `Renew has kubeadm renew all certificates of the named control planes, of all if none is named, and restarts
what uses them: one host after another, one part after another, each when the one before is ready again. It does not
begin with a host as long as a member of etcd is ill. Where everything has expired and no API answers, it goes on.`,
		RunE: func(cmd *cobra.Command, names []string) error {
			o := opening{file: file, locked: true, breakLock: breakLock, check: func(inv *inventory.Inventory) error { return areControlPlanes(inv, names, file) }}
			return o.use(cmd, func(ctx context.Context, s *session) error {
				return certs.Renew(ctx, s.inv, s.hosts, names, lineTo(cmd))
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&breakLock, "break-lock", false, "take the cluster's lock from whoever has it")
	return cmd
}

// areControlPlanes refuses names on the command line that are none in the inventory.
func areControlPlanes(inv *inventory.Inventory, names []string, file string) error {
	for _, name := range names {
		if h := inv.Host(name); h == nil || !h.Is(inventory.ControlPlane) {
			return cli.Usage(fmt.Errorf("%s is no control plane of %s", name, file))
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
		Short: "Look after etcd",
	}
	cmd.AddCommand(newEtcdSnapshot(), newEtcdRestore())
	return cmd
}

func newEtcdSnapshot() *cobra.Command {
	var file, out string
	cmd := &cobra.Command{
		Use:   "snapshot -f FILE --out FILE",
		Short: "Copy everything that the cluster keeps into a file",
		Long: `Snapshot has a member of etcd write a snapshot, copies it here and checks it. Nothing stays on the host. The
file holds every Secret of the cluster, and kubeinit etcd restore makes a new etcd of it. What is printed can be checked
again with sha256sum -c. After the loss of the quorum it copies what the members know that are left.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return opening{file: file}.use(cmd, func(ctx context.Context, on *session) error {
				var s etcd.Snapshot
				if err := replaceFile(out, 0o600, func(w io.Writer) (err error) {
					s, err = etcd.TakeSnapshot(ctx, on.inv, on.hosts, w)
					return err
				}); err != nil {
					return err
				}
				fmt.Fprintf(cmd.OutOrStdout(), "%s  %s\n", s.SHA256, out)
				fmt.Fprintf(cmd.ErrOrStderr(), "%d bytes of etcd on %s\n", s.Size, s.Host)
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

// replaceFile replaces a file as a whole or not at all, also on a disk that loses
// power. It has the mode, whoever could read one that was there.
func replaceFile(file string, mode fs.FileMode, write func(io.Writer) error) (err error) {
	f, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file)+"-*") // mode 0600
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
	}()
	if err := errors.Join(write(f), f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), file)
}
