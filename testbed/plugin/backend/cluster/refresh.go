package cluster

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

const (
	refreshAnnotation = planetapi.Group + "/refreshed"
	refreshInterval   = 2 * time.Second
)

// refresher makes all programs start together. The init container planet-wait waits for annotations of its pod, which
// it reads from a downward API volume. A busy kubelet can miss the change of those annotations. The kubelet then updates
// the volume only at its periodic sync, a minute later. Any further change of the pod's annotations causes a sync at
// once, so the refresher sets refreshAnnotation on the pods that wait for too long.
type refresher struct {
	client *kubectl.Client

	mu      sync.Mutex // guards waiting
	waiting []string   // the pods that have all their annotations, and whose planet-wait still runs
}

// observe takes the current state of all pods, and updates r.waiting.
func (r *refresher) observe(pods []kubeobj.Pod) {
	var waiting []string
	for _, p := range pods {
		// planet-wait always waits for the list of peers. If it has the argument LocationFile, it also waits for the pod's site.
		needsSite := slices.ContainsFunc(p.Spec.InitContainers, func(c kubeobj.Container) bool { return slices.Contains(c.Args, sidecar.LocationFile) })
		annotations := p.Metadata.Annotations
		annotated := annotations[manifest.PeersAnnotation] != "" && (!needsSite || annotations[planetapi.InEffect] != "")
		if annotated && p.Container(manifest.WaitContainer).State.Running != nil {
			waiting = append(waiting, p.Metadata.Name)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting = waiting
}

// run annotates the pods that have waited for a whole interval, until ctx ends.
func (r *refresher) run(ctx context.Context) {
	var before []string
	for sleep.For(ctx, refreshInterval) == nil {
		r.mu.Lock()
		waiting := r.waiting
		r.mu.Unlock()
		var stale []string
		for _, pod := range waiting {
			if slices.Contains(before, pod) {
				stale = append(stale, pod)
			}
		}
		before = waiting
		if len(stale) > 0 {
			change := refreshAnnotation + "=" + time.Now().UTC().Format(time.RFC3339)
			args := slices.Concat([]string{"annotate", "pods", "--overwrite"}, stale, []string{change})
			_ = r.client.Run(ctx, nil, io.Discard, args...) // after an error, the next interval tries again
		}
	}
}
