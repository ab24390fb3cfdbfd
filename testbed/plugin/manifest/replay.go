package manifest

import (
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/registry"
)

// Pin gives the user's containers the images of an earlier run, for a replay. The function image returns the earlier
// image of a container, or "" if there is none. A container keeps its present image if that image is in except.
func (r *Run) Pin(image func(workload, container string) string, except ...string) {
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			if slices.Contains(except, c.text("image")) {
				continue
			}
			pinned := image(w.Name, c.text("name"))
			// The record of an earlier run must not select HostImage or ProjectImage. Only the experiment file can choose them.
			canPin := !slices.Contains([]string{"", HostImage, ProjectImage}, pinned)
			isUploaded := strings.HasPrefix(c.text("image"), registry.Host+"/") // such a reference has its digest already
			if canPin && !isUploaded {
				c["image"] = pinned
			}
		}
	}
}

// The keys of a pod's affinities for requirements and for preferences.
const (
	required  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferred = "preferredDuringSchedulingIgnoredDuringExecution"
)

// PreferConstraints turns the scheduling constraints into preferences, for a replay, and reports whether there were any constraints.
// The pods then run on nodes like those of the original run if the cluster has such nodes, and otherwise on any node.
// A nodeSelector for OS or architecture stays.
func (r *Run) PreferConstraints() (changed bool) {
	r.Relaxed = true
	for _, w := range r.Workloads {
		spec := w.pod.at("spec")
		terms := takeNodeTerms(spec)
		for _, term := range terms {
			spec.ensure("affinity", "nodeAffinity").add(preferred, Object{"weight": 100, "preference": term})
			changed = true
		}
		for _, kind := range []string{"podAffinity", "podAntiAffinity"} {
			affinity := spec.at("affinity", kind)
			for _, term := range affinity.list(required) {
				affinity.add(preferred, Object{"weight": 100, "podAffinityTerm": term})
				changed = true
			}
			delete(affinity, required)
		}
		for _, spread := range spec.list("topologySpreadConstraints") {
			changed = changed || spread.text("whenUnsatisfiable") != "ScheduleAnyway"
			spread["whenUnsatisfiable"] = "ScheduleAnyway"
			delete(spread, "minDomains") // valid only with DoNotSchedule
		}
	}
	return changed
}

// takeNodeTerms removes the required node affinity, the nodeSelector and the nodeName from a pod's spec, and returns
// them as node selector terms. It leaves the selectors for OS and architecture in the spec.
func takeNodeTerms(spec Object) []Object {
	affinity, selector := spec.at("affinity", "nodeAffinity"), spec.at("nodeSelector")
	terms := affinity.at(required).list("nodeSelectorTerms")
	delete(affinity, required)
	in := func(key string, value any) []Object {
		return []Object{{"key": key, "operator": "In", "values": []any{value}}}
	}
	for _, key := range slices.Sorted(maps.Keys(selector)) {
		if key != "kubernetes.io/os" && key != "kubernetes.io/arch" {
			terms = append(terms, Object{"matchExpressions": in(key, selector[key])})
			delete(selector, key)
		}
	}
	if name := spec.text("nodeName"); name != "" {
		terms = append(terms, Object{"matchFields": in("metadata.name", name)})
		delete(spec, "nodeName")
	}
	return terms
}
