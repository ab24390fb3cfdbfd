package tenant

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// API runs kubectl on a control plane, as kube.Client does.
type API interface {
	Run(ctx context.Context, command func() host.Command) (host.Output, error)
}

// Plane is the API of one control plane.
type Plane struct{ Host host.Host }

// Run implements API.
func (p Plane) Run(ctx context.Context, command func() host.Command) (host.Output, error) {
	return p.Host.Run(ctx, command())
}

func kubectl(ctx context.Context, api API, args ...string) (string, error) {
	out, err := api.Run(ctx, func() host.Command {
		c := kube.Kubectl(args...)
		c.Limit = 64 << 20 // as in kube.Get
		return c
	})
	return out.Stdout, err
}

// object is what is read of a Namespace, ResourceQuota or Node.
type object struct {
	Metadata kubeobj.Metadata
	Spec     struct{ Hard map[string]string }
	Status   struct{ Hard, Used map[string]string }
}

func list(ctx context.Context, api API, args ...string) ([]object, error) {
	out, err := kubectl(ctx, api, slices.Concat([]string{"get"}, args, []string{"-o", "json"})...)
	if err != nil {
		return nil, err
	}
	var all struct{ Items []object }
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		return nil, fmt.Errorf("kubectl get %s: %w", strings.Join(args, " "), err)
	}
	return all.Items, nil
}

func named(name string) string { return "--field-selector=metadata.name=" + name }
