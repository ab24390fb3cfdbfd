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

// checkCoreDNS checks that all CoreDNS replicas are up to date and available. A replica on a skipped host may be down
// while another is available, because Kubernetes replaces the pods of a dead node only after five minutes.
func checkCoreDNS(ctx context.Context, a *kube.Client, skipped map[string]bool) error {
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
	accounted := d.Status.AvailableReplicas
	if len(skipped) > 0 && accounted > 0 && accounted < d.Spec.Replicas {
		down, err := replicasDownOn(ctx, a, skipped)
		if err != nil {
			return fmt.Errorf("CoreDNS: %w", err)
		}
		accounted += down
	}
	ready := min(d.Status.UpdatedReplicas, accounted)
	if statusIsStale || d.Spec.Replicas < 1 || ready < d.Spec.Replicas {
		err := fmt.Errorf("CoreDNS: %d of %d replicas are up to date and %d available %s",
			d.Status.UpdatedReplicas, d.Spec.Replicas, d.Status.AvailableReplicas, source)
		// Progress restarts the caller's timeout whenever more replicas are ready than ever before.
		return kube.Progress(ready, cli.Hint(err, "kubectl -n kube-system describe pods -l k8s-app=kube-dns"))
	}
	return nil
}

// replicasDownOn counts the replicas on these nodes that are not ready and have no successor yet.
func replicasDownOn(ctx context.Context, a *kube.Client, nodes map[string]bool) (count int, _ error) {
	pods, err := kube.List[kubeobj.Pod](ctx, a, "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns")
	for _, pod := range pods {
		if nodes[pod.Spec.NodeName] && !pod.Status.Conditions.Ready() && !pod.Metadata.Terminating() {
			count++
		}
	}
	return count, err
}
