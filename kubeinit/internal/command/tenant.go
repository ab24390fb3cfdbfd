package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeconfig"
	"github.com/planetmesh/planetmesh/kubeinit/internal/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/tenant"
)

func newTenant() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "tenant",
		Short: "Manage the tenants of a test bed",
	}
	cmd.AddCommand(newTenantAdd(), newTenantList(), newTenantUpdate(), newTenantRemove())
	return cmd
}

// granting are the flags of tenant add and tenant update.
type granting struct {
	file, out, server string
	limits            tenant.Amounts
	ttl               time.Duration // 0 keeps the lifetime, and issues no kubeconfig
}

func (g *granting) addFlags(cmd *cobra.Command) {
	addInventory(cmd, &g.file)
	flags := cmd.Flags()
	flags.StringVar(&g.limits.CPU, "cpu", "", "sum of the CPU limits of the tenant's pods, in `CORES`: 4, 500m")
	flags.StringVar(&g.limits.Memory, "memory", "", "sum of their memory limits, as a `SIZE`: 8Gi")
	flags.StringVar(&g.limits.Pods, "pods", g.limits.Pods, "most pods at a time, a `NUMBER`")
	flags.StringVar(&g.limits.Storage, "storage", g.limits.Storage, "sum of the PersistentVolumeClaims, as a `SIZE`")
	flags.DurationVar(&g.ttl, "ttl", g.ttl, "lifetime of the tenant and of its kubeconfig from now, at least 10m")
	flags.StringVar(&g.out, "out", "", "write the kubeconfig to `FILE`, with mode 0600 (default: NAME.kubeconfig)")
	flags.StringVar(&g.server, "server", "", "`NAME` or address of the API in the kubeconfig, with or without a port (default: the first of externalNames, the load balancer or a control plane)")
}

// check refuses bad flags before any host is asked.
func (g *granting) check(cmd *cobra.Command, name string) error {
	errs := []error{tenant.CheckName(name), g.limits.Check()}
	for _, flag := range []string{"cpu", "memory", "pods", "storage"} {
		if f := cmd.Flag(flag); f.Changed && f.Value.String() == "" {
			errs = append(errs, fmt.Errorf("--%s is empty", flag))
		}
	}
	if cmd.Flag("ttl").Changed && (g.ttl < tenant.MinTTL || g.ttl > tenant.MaxTTL) {
		errs = append(errs, fmt.Errorf("--ttl %v: want 10m to 3650d", g.ttl))
	}
	if g.ttl != 0 {
		errs = append(errs, g.checkOut(tenant.Tenant{Name: name}))
	}
	return cli.Usage(errors.Join(errs...))
}

func (g *granting) kubeconfigFile(t tenant.Tenant) string { return cmp.Or(g.out, t.Name+".kubeconfig") }

// checkOut refuses to replace anything but an empty file or an earlier kubeconfig of the tenant.
func (g *granting) checkOut(t tenant.Tenant) error {
	file := g.kubeconfigFile(t)
	if _, err := os.Stat(filepath.Dir(file)); err != nil {
		return fmt.Errorf("--out: %w", err)
	}
	return outfile.Check(file, kubeconfig.TenantGuard(t.Name, t.Namespace(), nil))
}

// outsideServer is an address of the API for a client that is no node: only nodes resolve the endpoint's name.
func outsideServer(inv *inventory.Inventory) string {
	name := inv.With(inventory.ControlPlane)[0].NodeIP.String()
	balancers := inv.With(inventory.LoadBalancer)
	if len(balancers) > 0 {
		name = balancers[0].NodeIP.String()
	}
	if len(inv.Cluster.ExternalNames) > 0 {
		name = inv.Cluster.ExternalNames[0]
	}
	if len(balancers) > 0 {
		return name // with the endpoint's port
	}
	if a, err := netip.ParseAddr(name); err == nil {
		return netip.AddrPortFrom(a, kubeadm.APIPort).String()
	}
	return fmt.Sprintf("%s:%d", name, kubeadm.APIPort)
}

// grant puts a tenant into the cluster and, with a lifetime, writes its kubeconfig.
func (g *granting) grant(ctx context.Context, s *session, api *kube.Client, t tenant.Tenant, out io.Writer) error {
	put := func() error {
		return cli.Hint(tenant.Put(ctx, api, t), fmt.Sprintf("kubeinit tenant update %s -f %s --ttl DURATION completes the tenant, and kubeinit tenant remove removes it", t.Name, g.file))
	}
	if g.ttl == 0 {
		if err := put(); err != nil {
			return err
		}
		printTenant(out, t)
		return nil
	}
	server, ca, err := certs.Server(ctx, s.inv, api, cmp.Or(g.server, outsideServer(s.inv)))
	if err != nil {
		return err
	}
	file := g.kubeconfigFile(t)
	t.Expires = time.Now().Add(g.ttl).Truncate(time.Second)
	if err := outfile.Write(file, 0o600, kubeconfig.TenantGuard(t.Name, t.Namespace(), ca), func(w io.Writer) error { // nothing is granted unless the file can be created
		if err := put(); err != nil {
			return err
		}
		token, err := tenant.NewToken(ctx, api, t, g.ttl)
		if err != nil {
			return err
		}
		if token.Expires.Before(t.Expires.Add(-time.Minute)) {
			s.warn("the API server ends the kubeconfig earlier, at " + token.Expires.UTC().Format(time.RFC3339) + "; see service-account-max-token-expiration")
		}
		_, err = w.Write(t.Kubeconfig(s.inv.Cluster.Name, server, ca, token))
		return err
	}); err != nil {
		return err
	}
	printTenant(out, t)
	printTenantNetwork(out, s.inv)
	fmt.Fprintf(out, "  kubeconfig: %s, for %s; it is a secret\n", file, server)
	return nil
}

func printTenant(w io.Writer, t tenant.Tenant) {
	fmt.Fprintf(w, "tenant %s\n  namespace:  %s\n  limits:     %s CPU, %s of memory, %s pods, %s of storage\n  expires:    %s; then its access ends and its pods stop\n",
		t.Name, t.Namespace(), t.Limits.CPU, t.Limits.Memory, t.Limits.Pods, t.Limits.Storage, t.Expires.UTC().Format(time.RFC3339))
}

func printTenantNetwork(w io.Writer, inv *inventory.Inventory) {
	fmt.Fprint(w, "  network:    its pods can connect only to each other, cluster DNS and the API")
	for _, s := range inv.Sites {
		for _, p := range s.TenantPrefixes {
			fmt.Fprintf(w, "; %s in %s", p, s.Name)
		}
		if s.TenantInternet {
			fmt.Fprintf(w, "; the internet from %s", s.Name)
		}
	}
	fmt.Fprintln(w)
}

// withTenants runs work with the API of the cluster in an inventory.
func withTenants(cmd *cobra.Command, file string, work func(context.Context, *session, *kube.Client) error) error {
	return opening{file: file}.use(cmd, func(ctx context.Context, s *session) error {
		return work(ctx, s, kube.NewClient(s.inv, s.hosts, ""))
	})
}

func newTenantAdd() *cobra.Command {
	g := granting{limits: tenant.Amounts{Pods: "50", Storage: "0"}, ttl: 30 * 24 * time.Hour}
	cmd := &cobra.Command{
		Use:   "add NAME -f FILE --cpu CORES --memory SIZE [--ttl 30d] [--out FILE]",
		Short: "Create a tenant and its kubeconfig",
		Long: `Add creates the namespace tenant-NAME with a quota, Pod Security and network isolation, and writes a kubeconfig that
is limited to it. The cluster needs testbed: true in its inventory.

After --ttl the kubeconfig expires and the tenant's pods are stopped. Its other objects stay until kubeinit tenant remove.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := g.check(cmd, args[0]); err != nil {
				return err
			}
			return withTenants(cmd, g.file, func(ctx context.Context, s *session, api *kube.Client) error {
				t := tenant.Tenant{Name: args[0], Limits: g.limits}
				if err := tenant.CheckNew(ctx, api, t); err != nil {
					return err
				}
				return g.grant(ctx, s, api, t, cmd.OutOrStdout())
			})
		},
	}
	g.addFlags(cmd)
	cmd.Flag("ttl").DefValue = "30d"
	if err := errors.Join(cmd.MarkFlagRequired("cpu"), cmd.MarkFlagRequired("memory")); err != nil {
		panic(err) // the flags are there
	}
	return cmd
}

func newTenantUpdate() *cobra.Command {
	var g granting
	cmd := &cobra.Command{
		Use:   "update NAME -f FILE [--cpu CORES] [--memory SIZE] [--ttl 30d]",
		Short: "Change a tenant's limits, or extend its lifetime",
		Long: `Update changes the limits that are given, and keeps the others. A lower limit does not stop running pods.

With --ttl the tenant's lifetime ends that long from now, and a new kubeconfig is written. This also works after the
tenant has expired. Earlier kubeconfigs end when they would have, or with the tenant.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := g.check(cmd, args[0]); err != nil {
				return err
			}
			if g.ttl == 0 && (g.limits == tenant.Amounts{} || g.out != "" || g.server != "") {
				return cli.Usage(errors.New("want a limit to change, or --ttl for a new lifetime and kubeconfig; --out and --server need --ttl"))
			}
			return withTenants(cmd, g.file, func(ctx context.Context, s *session, api *kube.Client) error {
				is, err := tenant.Find(ctx, api, args[0], time.Now())
				switch {
				case err != nil:
					return err
				case is.State == tenant.Removing:
					return fmt.Errorf("tenant %s is being removed", is.Name)
				case is.State != tenant.Active && g.ttl == 0:
					return cli.Hint(fmt.Errorf("tenant %s is %s", is.Name, is.State), "add --ttl")
				}
				t, l := is.Tenant, g.limits
				t.Limits = tenant.Amounts{
					CPU: cmp.Or(l.CPU, t.Limits.CPU), Memory: cmp.Or(l.Memory, t.Limits.Memory),
					Pods: cmp.Or(l.Pods, t.Limits.Pods), Storage: cmp.Or(l.Storage, t.Limits.Storage),
				}
				return g.grant(ctx, s, api, t, cmd.OutOrStdout())
			})
		},
	}
	g.addFlags(cmd)
	return cmd
}

func newTenantList() *cobra.Command {
	var (
		file   string
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "list -f FILE",
		Short: "Show tenants, their usage and their expiry",
		Long:  "List shows each tenant's usage against its limits. It exits with 3 if there are tenants and a node does not isolate them.",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withTenants(cmd, file, func(ctx context.Context, _ *session, api *kube.Client) error {
				all, err := tenant.List(ctx, api, time.Now())
				if err != nil {
					return err
				}
				if err := printTenants(cmd.OutOrStdout(), all, asJSON); err != nil || len(all) == 0 {
					return err
				}
				nodes, err := tenant.Unisolated(ctx, api)
				if len(nodes) > 0 {
					return cli.Faults(tenant.UnisolatedError(nodes))
				}
				return err
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printTenants(out io.Writer, all []tenant.Status, asJSON bool) error {
	if asJSON {
		return printJSON(out, struct {
			Version int             `json:"version"`
			Tenants []tenant.Status `json:"tenants"`
		}{1, append([]tenant.Status{}, all...)})
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "TENANT\tNAMESPACE\tSTATE\tCPU\tMEMORY\tPODS\tEXPIRES")
	of := func(used, limit string) string { return cli.Plain(cmp.Or(used, "?") + "/" + limit) }
	for _, t := range all {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", t.Name, t.Namespace, t.State,
			of(t.Used.CPU, t.Limits.CPU), of(t.Used.Memory, t.Limits.Memory), of(t.Used.Pods, t.Limits.Pods), t.Expires.UTC().Format(time.RFC3339))
	}
	return w.Flush()
}

func newTenantRemove() *cobra.Command {
	var (
		file string
		yes  bool
	)
	cmd := &cobra.Command{
		Use:   "remove NAME -f FILE [--yes]",
		Short: "Revoke a tenant's access and delete its namespace",
		Long:  "Remove shows what the tenant has, asks, revokes its kubeconfigs, and deletes its namespace with everything in it.",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return withTenants(cmd, file, func(ctx context.Context, _ *session, api *kube.Client) error {
				t, err := tenant.Find(ctx, api, args[0], time.Now())
				if err != nil {
					return err
				}
				count := func(resource string) string { return cmp.Or(t.Objects[resource], "?") }
				fmt.Fprintf(cmd.OutOrStdout(), "namespace %s is deleted with all its objects, among them: pods %s, Planets %s, PersistentVolumeClaims %s, ConfigMaps %s, Secrets %s\n",
					t.Namespace, count("count/pods"), count("count/planets.planetmesh.io"), count("persistentvolumeclaims"), count("configmaps"), count("secrets"))
				if !yes {
					if err := askYes(cmd, "Remove tenant "+t.Name+"?", "add --yes to remove the tenant"); err != nil {
						return err
					}
				}
				if err := tenant.Remove(ctx, api, t); err != nil {
					return err
				}
				fmt.Fprintf(cmd.OutOrStdout(), "tenant %s is removed\n", t.Name)
				return nil
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	return cmd
}
