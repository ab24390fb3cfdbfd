package manifest

import (
	"fmt"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// noIndex stands for the index of a pod that belongs to neither a StatefulSet nor an indexed Job.
const noIndex = -1

// ID returns the name by which events know a pod: WORKLOAD-INDEX, or the pod's name if it has no index.
func (w Workload) ID(index int, pod string) string {
	if index < 0 {
		return pod
	}
	return fmt.Sprint(w.ShortName(), "-", index)
}

// ShortName is the name without the kind.
func (w Workload) ShortName() string { return w.at("metadata").text("name") }

// Site returns the site of the pod of w that has an index. The index is negative for a pod that has none.
// The result is "" if the pod is outside the Planet, or if the controller chooses the pod's site.
func (r *Run) Site(w Workload, index int) string {
	switch location := w.pod.at("metadata", "labels")[planetapi.LocationLabel]; {
	case !r.selects(w):
		return ""
	case location != nil:
		return fmt.Sprint(location)
	// Pods without a location label take the sites in turn, by their index.
	case index >= 0:
		return r.Network.Sites()[index%len(r.Network.Sites())]
	}
	return ""
}

// pods returns the pods of a workload, as far as the experiment file determines them before the pods exist.
// Pods without an index all get the workload's name as their ID.
func (r *Run) pods(w Workload) (all []timeline.Pod) {
	for index := range w.Pods {
		if !w.indexed {
			index = noIndex
		}
		all = append(all, timeline.Pod{ID: w.ID(index, w.ShortName()), Workload: w.ShortName(), Site: r.Site(w, index)})
	}
	return all
}

// concerned returns the pods of workloads that an event can concern.
func (r *Run) concerned(e timeline.Event, workloads ...Workload) (all []timeline.Pod) {
	for _, w := range workloads {
		for _, p := range r.pods(w) {
			if p.Site == "" && r.selects(w) {
				p.Site = e.Site // the controller chooses this pod's site later, and may choose the event's site
			}
			if e.Selects(p) {
				all = append(all, p)
			}
		}
	}
	return all
}

// concerns reports whether an event can concern a pod of a workload.
func (r *Run) concerns(e timeline.Event, w Workload) bool { return len(r.concerned(e, w)) > 0 }
