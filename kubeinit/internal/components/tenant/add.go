package tenant

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
)

// CheckNew returns an error if t cannot be added: the cluster has no test bed, a node does not isolate tenants, or the
// tenant's namespace exists.
func CheckNew(ctx context.Context, api API, t Tenant) error {
	installed, err := Installed(ctx, api)
	if err != nil {
		return err
	}
	if !installed {
		return cli.Hint(errors.New("the cluster has no test bed"), "set testbed: true under cluster in the inventory, then run kubeinit apply")
	}
	nodes, err := Unisolated(ctx, api)
	if err != nil {
		return err
	}
	if len(nodes) > 0 {
		return UnisolatedError(nodes)
	}
	found, err := list(ctx, api, "namespaces", named(t.Namespace()))
	switch {
	case err != nil || len(found) == 0: // without an error, the name is free
		return err
	case found[0].Metadata.Labels[Label] == t.Name:
		return cli.Hint(fmt.Errorf("tenant %s exists", t.Name), "kubeinit tenant update changes its limits or its lifetime, and issues a new kubeconfig")
	}
	return cli.Hint(fmt.Errorf("namespace %s exists, and is not a tenant's", t.Namespace()), "choose another name")
}

// UnisolatedError returns the error, with a hint, for the nodes that Unisolated has found.
func UnisolatedError(nodes []string) error {
	return cli.Hint(fmt.Errorf("these nodes do not isolate tenants: %s", strings.Join(nodes, ", ")),
		"run kubeinit apply without skipping them; on a lent server, its owner runs kubeinit node upgrade; on the node: journalctl -u "+isolation.Unit)
}

// quotaTimeout is how long Put waits for the quota controller, which looks for new kinds of objects every 30 s.
const quotaTimeout = 2 * time.Minute

// Put creates or updates the objects of a tenant, and waits until its quota is in effect. It is idempotent.
// The quota is in effect when its status shows the requested limits, and also a count of the tenant's Planets.
func Put(ctx context.Context, api API, t Tenant) error {
	if err := errors.Join(CheckName(t.Name), t.Limits.Check()); err != nil {
		return err
	}
	objects, err := t.objects()
	if err != nil {
		return err
	}
	apply := func() error {
		_, err := api.Run(ctx, func() host.Command {
			c := kube.Kubectl("apply", "--server-side", "--field-manager", "kubeinit", "--force-conflicts", "-f", "-")
			c.Stdin = bytes.NewReader(objects)
			return c
		})
		return err
	}
	if err := apply(); err != nil {
		return err
	}
	return kube.Poll(ctx, quotaTimeout, func() error {
		quotas, err := list(ctx, api, "resourcequotas", "-n", t.Namespace(), named(objectName))
		switch {
		case err != nil:
			return err
		case len(quotas) == 0 || !maps.Equal(quotas[0].Spec.Hard, quotas[0].Status.Hard):
			return errors.New("the quota is not in effect")
		case quotas[0].Status.Used[planetCount] != "": // the controller counts Planets, so the wait is over
			return nil
		}
		// The quota controller does not know the kind Planet yet, and the API server refuses objects that it cannot count.
		// The controller counts again when a limit changes, and otherwise only after five minutes. To trigger a count,
		// set the limit for Planets to 0 and restore it. The error makes Poll check again.
		zeroErr := setLimitToZero(ctx, api, t, planetCount)
		restoreErr := apply()
		return errors.Join(errors.New("the quota does not count Planets yet"), zeroErr, restoreErr)
	})
}

// setLimitToZero sets the limit for one resource in the tenant's quota to 0.
func setLimitToZero(ctx context.Context, api API, t Tenant, resource string) error {
	patch := `{"spec":{"hard":{"` + resource + `":"0"}}}`
	_, err := kubectl(ctx, api, "patch", "resourcequota", objectName, "-n", t.Namespace(), "--type=merge", "-p", patch)
	return err
}
