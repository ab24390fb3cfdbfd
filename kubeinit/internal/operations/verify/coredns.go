package verify

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
)

// checkCoreDNS checks that all CoreDNS replicas are up to date and available.
func checkCoreDNS(ctx context.Context, a *kube.Client) error {
	plane, err := a.ReadyControlPlane(ctx)
	if err != nil {
		return fmt.Errorf("CoreDNS: %w", err)
	}
	c := kube.Kubectl("-n", "kube-system", "get", "deployment", "coredns", "-o", "json")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("CoreDNS: %w", err)
	}
	source := fmt.Sprintf("(%s: %s)", plane.Name(), strings.Join(c.Args, " "))
	var d struct {
		Metadata kubeobj.Metadata
		Spec     struct{ Replicas int }
		Status   struct {
			ObservedGeneration                 int64
			UpdatedReplicas, AvailableReplicas int
		}
	}
	if err := json.Unmarshal([]byte(out.Stdout), &d); err != nil {
		return fmt.Errorf("CoreDNS: %w %s", err, source)
	}
	statusIsStale := d.Status.ObservedGeneration < d.Metadata.Generation
	ready := min(d.Status.UpdatedReplicas, d.Status.AvailableReplicas)
	if statusIsStale || d.Spec.Replicas < 1 || ready < d.Spec.Replicas {
		err := fmt.Errorf("CoreDNS: %d of %d replicas are up to date and %d available %s",
			d.Status.UpdatedReplicas, d.Spec.Replicas, d.Status.AvailableReplicas, source)
		// Progress restarts the caller's timeout whenever more replicas are ready than ever before.
		return kube.Progress(ready, cli.Hint(err, "kubectl -n kube-system describe pods -l k8s-app=kube-dns"))
	}
	return nil
}
