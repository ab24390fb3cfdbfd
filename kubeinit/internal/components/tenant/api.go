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

// API runs kubectl on a control plane, as kube.Client does. Run may retry, and calls command for each attempt.
type API interface {
	Run(ctx context.Context, command func() host.Command) (host.Output, error)
}

// Plane is an API that runs each command once, on one fixed control plane.
type Plane struct{ Host host.Host }

// Run implements API.
func (p Plane) Run(ctx context.Context, command func() host.Command) (host.Output, error) {
	return p.Host.Run(ctx, command())
}

// kubectl runs kubectl with args, and returns its standard output.
func kubectl(ctx context.Context, api API, args ...string) (string, error) {
	out, err := api.Run(ctx, func() host.Command {
		c := kube.Kubectl(args...)
		c.Limit = 64 << 20 // as in kube.Get
		return c
	})
	return out.Stdout, err
}

// object has the fields that this package reads from a Namespace, ResourceQuota or Node.
type object struct {
	Metadata kubeobj.Metadata
	Spec     struct{ Hard map[string]string }       // a quota's requested limits
	Status   struct{ Hard, Used map[string]string } // a quota's enforced limits, and the usage
}

// list runs "kubectl get" with args, and returns the objects.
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

// named returns the argument that selects an object by name. With it, a missing object is an empty list and not an error.
func named(name string) string { return "--field-selector=metadata.name=" + name }
