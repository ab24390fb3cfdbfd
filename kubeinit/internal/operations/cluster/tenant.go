package cluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kubeconfig"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// TenantGrant gives a tenant its limits, its lifetime and its kubeconfig.
type TenantGrant struct {
	File   string // the path of the inventory
	Out    string // the file of the kubeconfig; empty means NAME.kubeconfig
	Server string // the address of the API in the kubeconfig; empty chooses an address
	Limits tenant.Amounts
	TTL    time.Duration // 0 keeps the lifetime, and issues no kubeconfig
}

// Granted is the result of a TenantGrant.
type Granted struct {
	Tenant             tenant.Tenant
	Inventory          *inventory.Inventory
	Kubeconfig, Server string // the file and the URL in it; empty if no kubeconfig was issued
}

// Add creates a tenant.
func (g *TenantGrant) Add(ctx context.Context, c Console, name string, show func(Granted)) error {
	return withTenants(ctx, c, g.File, func(ctx context.Context, s *session, api *kube.Client) error {
		t := tenant.Tenant{Name: name, Limits: g.Limits}
		if err := tenant.CheckNew(ctx, api, t); err != nil {
			return err
		}
		return g.grant(ctx, s, api, t, show)
	})
}

// Update changes an existing tenant. An empty limit keeps its value. With a TTL, the tenant also gets a new lifetime and a
// new kubeconfig.
func (g *TenantGrant) Update(ctx context.Context, c Console, name string, show func(Granted)) error {
	return withTenants(ctx, c, g.File, func(ctx context.Context, s *session, api *kube.Client) error {
		current, err := tenant.Find(ctx, api, name, time.Now())
		switch {
		case err != nil:
			return err
		case current.State == tenant.Removing:
			return fmt.Errorf("tenant %s is being removed", current.Name)
		case current.State != tenant.Active && g.TTL == 0:
			return cli.Hint(fmt.Errorf("tenant %s is %s", current.Name, current.State), "add --ttl")
		}
		t := current.Tenant
		t.Limits = tenant.Amounts{
			CPU: cmp.Or(g.Limits.CPU, t.Limits.CPU), Memory: cmp.Or(g.Limits.Memory, t.Limits.Memory),
			Pods: cmp.Or(g.Limits.Pods, t.Limits.Pods), Storage: cmp.Or(g.Limits.Storage, t.Limits.Storage),
		}
		return g.grant(ctx, s, api, t, show)
	})
}

// ListTenants passes all tenants to show. It then fails if there are tenants and a node does not filter their pods' traffic.
func ListTenants(ctx context.Context, c Console, file string, show func([]tenant.Status) error) error {
	return withTenants(ctx, c, file, func(ctx context.Context, _ *session, api *kube.Client) error {
		all, err := tenant.List(ctx, api, time.Now())
		if err != nil {
			return err
		}
		if err := show(all); err != nil || len(all) == 0 {
			return err
		}
		nodes, err := tenant.Unisolated(ctx, api)
		if len(nodes) > 0 {
			return cli.Faults(tenant.UnisolatedError(nodes))
		}
		return err
	})
}

// RemoveTenant deletes a tenant with its namespace, unless confirm returns an error.
func RemoveTenant(ctx context.Context, c Console, file, name string, confirm func(tenant.Status) error) error {
	return withTenants(ctx, c, file, func(ctx context.Context, s *session, api *kube.Client) error {
		shown, err := tenant.Find(ctx, api, name, time.Now())
		if err != nil {
			return err
		}
		if err := s.confirmDestructive(ctx, phase.Plan{}, func() error { return confirm(shown) }); err != nil {
			return err
		}
		// The tenant may have been replaced while the question waited for an answer.
		t, err := tenant.Find(ctx, api, name, time.Now())
		if err != nil {
			return err
		}
		if t.UID != shown.UID {
			return fmt.Errorf("tenant %s was replaced by a new tenant of that name; nothing was changed", name)
		}
		if err := tenant.Remove(ctx, api, t); err != nil {
			return err
		}
		fmt.Fprintf(c.Out, "tenant %s is removed\n", t.Name)
		return nil
	})
}

func (g *TenantGrant) kubeconfigFile(t tenant.Tenant) string {
	return cmp.Or(g.Out, t.Name+".kubeconfig")
}

// CheckOut refuses to replace anything but an empty file or an earlier kubeconfig of the tenant.
func (g *TenantGrant) CheckOut(t tenant.Tenant) error {
	file := g.kubeconfigFile(t)
	if _, err := os.Stat(filepath.Dir(file)); err != nil {
		return fmt.Errorf("--out: %w", err)
	}
	return outfile.Check(file, kubeconfig.TenantGuard(t.Name, t.Namespace(), nil)) // nil: the cluster's CA is not known yet
}

// outsideServer returns an address of the API for a client that is not a node, because only nodes resolve the name of the
// cluster's endpoint. It prefers the external name, then the first load balancer, and then the first control plane.
func outsideServer(inv *inventory.Inventory) string {
	if name := inv.Cluster.ExternalName(); name != "" {
		return name
	}
	return slices.Concat(inv.With(inventory.LoadBalancer), inv.With(inventory.ControlPlane))[0].NodeIP.String()
}

// grant creates or updates a tenant in the cluster. If g has a TTL, grant also sets the expiry and writes the kubeconfig.
func (g *TenantGrant) grant(ctx context.Context, s *session, api *kube.Client, t tenant.Tenant, show func(Granted)) error {
	put := func() error {
		return cli.Hint(tenant.Put(ctx, api, t), fmt.Sprintf("kubeinit tenant update %s -f %s --ttl DURATION completes the tenant, and kubeinit tenant remove removes it", t.Name, g.File))
	}
	if g.TTL == 0 {
		if err := put(); err != nil {
			return err
		}
		show(Granted{Tenant: t, Inventory: s.inv})
		return nil
	}
	name := cmp.Or(g.Server, outsideServer(s.inv))
	server, ca, err := certs.Server(ctx, s.inv, api, name)
	if err != nil {
		return err
	}
	s.warnOfClosedAPI(ctx, name)
	file := g.kubeconfigFile(t)
	t.Expires = time.Now().Add(g.TTL).Truncate(time.Second)
	// outfile.Write opens the file before it calls the function, so nothing is granted unless the file can be created.
	if err := outfile.Write(file, 0o600, kubeconfig.TenantGuard(t.Name, t.Namespace(), ca), func(w io.Writer) error {
		if err := put(); err != nil {
			return err
		}
		token, err := tenant.NewToken(ctx, api, t, g.TTL)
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
	show(Granted{Tenant: t, Inventory: s.inv, Kubeconfig: file, Server: server})
	return nil
}

// withTenants runs work with the API of the cluster in an inventory.
func withTenants(ctx context.Context, c Console, file string, work func(context.Context, *session, *kube.Client) error) error {
	return sessionConfig{file: file}.withSession(ctx, c, func(ctx context.Context, s *session) error {
		return work(ctx, s, s.apiClient())
	})
}
