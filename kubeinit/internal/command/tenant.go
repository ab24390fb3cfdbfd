package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

func newTenant() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "tenant",
		Short: "Manage the tenants of a test bed",
	}
	cmd.AddCommand(newTenantAdd(), newTenantList(), newTenantUpdate(), newTenantRemove())
	return cmd
}

// addGrantFlags adds the flags of tenant add and tenant update. They fill in the grant g, which is what the tenant gets:
// its limits, its lifetime and its kubeconfig. The present values of g are the defaults of --pods, --storage and --ttl.
func addGrantFlags(cmd *cobra.Command, g *cluster.TenantGrant) {
	addInventory(cmd, &g.File)
	flags := cmd.Flags()
	flags.StringVar(&g.Limits.CPU, "cpu", "", "sum of the CPU limits of the tenant's pods, in `CORES`: 4, 500m")
	flags.StringVar(&g.Limits.Memory, "memory", "", "sum of their memory limits, as a `SIZE`: 8Gi")
	flags.StringVar(&g.Limits.Pods, "pods", g.Limits.Pods, "most pods at a time, a `NUMBER`")
	flags.StringVar(&g.Limits.Storage, "storage", g.Limits.Storage, "sum of the PersistentVolumeClaims, as a `SIZE`")
	flags.DurationVar(&g.TTL, "ttl", g.TTL, "lifetime of the tenant and of its kubeconfig from now, at least 10m")
	flags.StringVarP(&g.Out, "out", "o", "", "write the kubeconfig to `FILE`, with mode 0600 (default: NAME.kubeconfig)")
	flags.StringVar(&g.Server, "server", "", "`NAME` or address of the API in the kubeconfig, with or without a port (default: the first of externalNames, the load balancer or a control plane)")
}

// checkGrantFlags refuses bad flags before any host is asked.
func checkGrantFlags(cmd *cobra.Command, g *cluster.TenantGrant, name string) error {
	errs := []error{tenant.CheckName(name), g.Limits.Check()}
	for _, flag := range []string{"cpu", "memory", "pods", "storage"} {
		if f := cmd.Flag(flag); f.Changed && f.Value.String() == "" {
			errs = append(errs, fmt.Errorf("--%s is empty", flag))
		}
	}
	if cmd.Flag("ttl").Changed && (g.TTL < tenant.MinTTL || g.TTL > tenant.MaxTTL) {
		errs = append(errs, fmt.Errorf("--ttl %v: want 10m to 3650d", g.TTL))
	}
	if g.TTL != 0 { // a kubeconfig is written only with a new lifetime
		errs = append(errs, g.CheckOut(tenant.Tenant{Name: name}))
	}
	return cli.Usage(errors.Join(errs...))
}

// printGranted returns the callback that prints the result of tenant add or tenant update.
func printGranted(cmd *cobra.Command) func(cluster.Granted) {
	return func(g cluster.Granted) {
		out := cmd.OutOrStdout()
		printTenant(out, g.Tenant)
		if g.Kubeconfig != "" {
			printTenantNetwork(out, g.Inventory)
			fmt.Fprintf(out, "  kubeconfig: %s, for %s; it is a secret\n", g.Kubeconfig, g.Server)
		}
	}
}

func printTenant(w io.Writer, t tenant.Tenant) {
	fmt.Fprintf(w, "tenant %s\n  namespace:  %s\n  limits:     %s CPU, %s of memory, %s pods, %s of storage\n  expires:    %s; then its access ends and its pods stop\n",
		t.Name, t.Namespace(), t.Limits.CPU, t.Limits.Memory, t.Limits.Pods, t.Limits.Storage, t.Expires.UTC().Format(time.RFC3339))
}

// printTenantNetwork prints the destinations to which the pods of a tenant can connect.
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

func newTenantAdd() *cobra.Command {
	g := cluster.TenantGrant{Limits: tenant.Amounts{Pods: "50", Storage: "0"}, TTL: 30 * 24 * time.Hour}
	cmd := &cobra.Command{
		Use:   "add NAME [-f FILE] --cpu CORES --memory SIZE [--ttl 30d] [--out FILE]",
		Short: "Create a tenant and its kubeconfig",
		Long: `Add creates the namespace tenant-NAME with a quota, Pod Security and network isolation, and writes a kubeconfig that
is limited to it. The cluster needs testbed: true in its inventory.

After --ttl the kubeconfig expires and the tenant's pods are stopped. Its other objects stay until kubeinit tenant remove.`,
		Example: "  kubeinit tenant add alice -f cluster.yaml --cpu 2 --memory 1Gi --ttl 30d",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkGrantFlags(cmd, &g, args[0]); err != nil {
				return err
			}
			return g.Add(cmd.Context(), console(cmd), args[0], printGranted(cmd))
		},
	}
	addGrantFlags(cmd, &g)
	if err := errors.Join(cmd.MarkFlagRequired("cpu"), cmd.MarkFlagRequired("memory")); err != nil {
		panic(err) // the flags are defined above
	}
	return cmd
}

func newTenantUpdate() *cobra.Command {
	var g cluster.TenantGrant
	cmd := &cobra.Command{
		Use:   "update NAME [-f FILE] [--cpu CORES] [--memory SIZE] [--ttl 30d]",
		Short: "Change a tenant's limits, or extend its lifetime",
		Long: `Update changes the limits that are given, and keeps the others. A lower limit does not stop running pods.

With --ttl the tenant's lifetime ends that long from now, and a new kubeconfig is written. This also works after the
tenant has expired. Earlier kubeconfigs end when they would have, or with the tenant.`,
		Example: "  kubeinit tenant update alice -f cluster.yaml --cpu 8 --ttl 90d",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkGrantFlags(cmd, &g, args[0]); err != nil {
				return err
			}
			// Without --ttl, an update writes no kubeconfig. It must then change a limit, and --out and --server make no sense.
			noLimitGiven := g.Limits == tenant.Amounts{}
			kubeconfigFlagGiven := g.Out != "" || g.Server != ""
			if g.TTL == 0 && (noLimitGiven || kubeconfigFlagGiven) {
				return cli.Usage(errors.New("want a limit to change, or --ttl for a new lifetime and kubeconfig; --out and --server need --ttl"))
			}
			return g.Update(cmd.Context(), console(cmd), args[0], printGranted(cmd))
		},
	}
	addGrantFlags(cmd, &g)
	return cmd
}

func newTenantList() *cobra.Command {
	var (
		file   string
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:     "list [-f FILE]",
		Short:   "Show tenants, their usage and their expiry",
		Long:    "List shows each tenant's usage against its limits. It exits with 3 if there are tenants and a node does not isolate them.",
		Example: "  kubeinit tenant list -f cluster.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.ListTenants(cmd.Context(), console(cmd), file, func(all []tenant.Status) error {
				return printTenants(cmd.OutOrStdout(), all, asJSON)
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// tenantList is the output of tenant list --json.
type tenantList struct {
	Version int             `json:"version"`
	Tenants []tenant.Status `json:"tenants"`
}

func printTenants(out io.Writer, all []tenant.Status, asJSON bool) error {
	if asJSON {
		// The copy is never nil, so an empty list is [] in JSON, not null.
		return textfmt.PrintJSON(out, tenantList{Version: 1, Tenants: append([]tenant.Status{}, all...)})
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "TENANT\tNAMESPACE\tSTATE\tCPU\tMEMORY\tPODS\tEXPIRES")
	usage := func(used, limit string) string { return cli.Plain(cmp.Or(used, "?") + "/" + limit) }
	for _, t := range all {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", t.Name, t.Namespace, t.State,
			usage(t.Used.CPU, t.Limits.CPU), usage(t.Used.Memory, t.Limits.Memory), usage(t.Used.Pods, t.Limits.Pods),
			t.Expires.UTC().Format(time.RFC3339))
	}
	return w.Flush()
}

func newTenantRemove() *cobra.Command {
	var (
		file string
		yes  bool
	)
	cmd := &cobra.Command{
		Use:     "remove NAME [-f FILE] [--yes]",
		Short:   "Revoke a tenant's access and delete its namespace",
		Long:    "Remove shows what the tenant has, asks, revokes its kubeconfigs, and deletes its namespace with everything in it.",
		Example: "  kubeinit tenant remove alice -f cluster.yaml",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			// RemoveTenant calls this function before it deletes anything, and stops if the function returns an error.
			return cluster.RemoveTenant(cmd.Context(), console(cmd), file, args[0], func(t tenant.Status) error {
				count := func(resource string) string { return cmp.Or(t.Objects[resource], "?") }
				fmt.Fprintf(cmd.OutOrStdout(), "namespace %s is deleted with all its objects, among them: pods %s, Planets %s, PersistentVolumeClaims %s, ConfigMaps %s, Secrets %s\n",
					t.Namespace, count("count/pods"), count("count/planets.planetmesh.io"), count("persistentvolumeclaims"), count("configmaps"), count("secrets"))
				if yes {
					return nil
				}
				return askYes(cmd, "Remove tenant "+t.Name+"?", "add --yes to remove the tenant")
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	return cmd
}
