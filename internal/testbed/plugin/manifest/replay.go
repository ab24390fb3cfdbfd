package manifest

import (
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/testbed/registry"
)

// Pin replaces the images of the user's containers. image returns "" for one that stays. An uploaded image has its digest already.
// The images in except stay too, and only the experiment file can choose HostImage or ProjectImage.
func (r *Run) Pin(image func(workload, container string) string, except ...string) {
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			if slices.Contains(except, c.text("image")) {
				continue
			}
			pinned := image(w.Name, c.text("name"))
			if !slices.Contains([]string{"", HostImage, ProjectImage}, pinned) && !strings.HasPrefix(c.text("image"), registry.Host+"/") {
				c["image"] = pinned
			}
		}
	}
}

const (
	required  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferred = "preferredDuringSchedulingIgnoredDuringExecution"
)

// Relax turns the scheduling constraints into preferences, and reports whether there were any. The pods then run where
// they did if the cluster has such nodes, and else anywhere. A nodeSelector for OS or architecture stays.
func (r *Run) Relax() (changed bool) {
	r.Relaxed = true
	for _, w := range r.Workloads {
		spec := w.pod.at("spec")
		terms := nodeTerms(spec)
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

// nodeTerms removes what requires certain nodes from a pod's spec, and returns it as node selector terms.
func nodeTerms(spec Object) []Object {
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
