package manifest

import (
	"slices"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// bottleneckLabel has the same value on pods that must share a node.
const bottleneckLabel = planetapi.Group + "/bottleneck"

// Colocate adds a required pod affinity, so that the pods behind the bottleneck of a site run on the same node.
// All pods of a workload have the same template, and so the same affinity. If a workload behind a bottleneck spans
// several sites, all workloads behind bottlenecks therefore share a single node.
func (r *Run) Colocate() {
	if r.Planet == nil || len(r.Network.Bottlenecks()) == 0 {
		return
	}
	mayBeBehindBottleneck := func(p timeline.Pod) bool {
		_, hasBottleneck := r.Network.Bottlenecks()[p.Site]
		return hasBottleneck || p.Site == "" // the controller may choose any site for a pod that has none
	}
	var behind []Workload
	for _, w := range r.Workloads {
		if r.selects(w) && slices.ContainsFunc(r.pods(w), mayBeBehindBottleneck) {
			behind = append(behind, w)
		}
	}
	// With noIndex, Site returns the site that a label gives to all pods of the workload.
	spanning := slices.ContainsFunc(behind, func(w Workload) bool { return r.Site(w, noIndex) == "" })
	for _, w := range behind {
		group := r.Site(w, noIndex)
		if spanning {
			group = "all"
		}
		labels := w.pod.ensure("metadata", "labels")
		labels[bottleneckLabel] = group
		w.pod.ensure("spec", "affinity", "podAffinity").add(required, Object{
			"topologyKey":   "kubernetes.io/hostname",
			"labelSelector": Object{"matchLabels": Object{bottleneckLabel: group, IDLabel: labels[IDLabel]}},
		})
	}
}
