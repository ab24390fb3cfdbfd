package placement

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

const (
	// gate is the name of the scheduling gate. It is also the key of an annotation that names the pod's workload.
	gate = planetapi.Group + "/placement"
	// hostname is the label by which the affinity lists nodes. A selector of metadata.name would take only one node.
	hostname = "kubernetes.io/hostname"

	parallel = 8           // kubectl processes at a time
	batch    = 100         // pods that one process patches
	tries    = 5           // failures in a row after which Run gives up; a patch fails if its pod has just been deleted
	pause    = time.Second // after each failure
)

// Placer applies the choice of nodes to the pods of one run. Gate adds the scheduling gate before the pods are created,
// Observe learns of the pods, and Run patches them. The methods are safe for concurrent use.
type Placer struct {
	cluster   *Cluster
	sites     []string
	workloads map[string]*workload // the workloads whose pods get a gate, by "Kind/name"
	groups    []int                // the chosen group of each demand
	wake      chan struct{}        // tells Run that Observe has seen a new pod

	mu        sync.Mutex
	pods      map[string]*pod // by UID
	misplaced map[string]bool // the pods that the scheduler has put on a node outside their group, by name
	warnings  []string
}

// pod is a pod with a gate.
type pod struct {
	name, site string
	workload   *workload
	assigned   bool // the Placer has chosen the site, so the patch must add the location label
	released   bool // the patch has removed the gate
}

func newPlacer(c *Cluster) *Placer {
	return &Placer{cluster: c, wake: make(chan struct{}, 1), misplaced: make(map[string]bool)}
}

// Gate returns a copy of a List in which the pods that the Placer places have a scheduling gate. The List may have any
// of the planned workloads. Those pods stay unscheduled until Observe has seen them and Run has patched them.
func (p *Placer) Gate(list []byte) ([]byte, error) {
	if len(p.workloads) == 0 || list == nil {
		return list, nil
	}
	var l struct {
		APIVersion string           `json:"apiVersion"`
		Kind       string           `json:"kind"`
		Items      []map[string]any `json:"items"`
	}
	decoder := json.NewDecoder(bytes.NewReader(list))
	decoder.UseNumber()
	if err := decoder.Decode(&l); err != nil {
		return nil, err
	}
	for _, o := range l.Items {
		name := fmt.Sprint(o["kind"], "/", child(o, "metadata")["name"])
		if p.workloads[name] == nil {
			continue
		}
		if o["kind"] != "Pod" {
			o = child(child(o, "spec"), "template")
		}
		child(child(o, "metadata"), "annotations")[gate] = name
		spec := child(o, "spec")
		gates, _ := spec["schedulingGates"].([]any)
		spec["schedulingGates"] = append(gates, map[string]string{"name": gate})
		// By default, the scheduler spreads a workload's pods over nodes, with the same weight as it gives to node affinity.
		// That could move pods out of their group. Any constraint turns the default off (initPreScoreState in kube-scheduler's
		// podtopologyspread), so a pod without its own constraints gets a constraint that selects no pod.
		if own, _ := spec["topologySpreadConstraints"].([]any); len(own) == 0 {
			spec["topologySpreadConstraints"] = []any{map[string]any{
				"maxSkew": 1, "topologyKey": hostname, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": planetapi.Selector{MatchLabels: map[string]string{gate: "none"}},
			}}
		}
	}
	return json.Marshal(l)
}

// child returns the mapping at a key, and adds the mapping if it is missing.
func child(o map[string]any, key string) map[string]any {
	m, ok := o[key].(map[string]any)
	if !ok {
		m = make(map[string]any)
		o[key] = m
	}
	return m
}

// Observe must be called with all pods of the run whenever a pod has changed. It gives each new pod a site, wakes Run,
// and notes the pods that are scheduled outside their group. It does not block.
func (p *Placer) Observe(pods iter.Seq[kubeobj.Pod]) {
	p.mu.Lock()
	defer p.mu.Unlock()
	current := make(map[string]*pod)
	load := make(map[string]int) // the number of pods in each site
	var unassigned []*pod
	for o := range pods {
		meta := o.Metadata
		w := p.workloads[meta.Annotations[gate]]
		if w == nil || meta.Terminating() || o.Status.Phase == "Succeeded" || o.Status.Phase == "Failed" {
			continue
		}
		known := p.pods[meta.UID]
		if known == nil {
			// The location label decides the site, or else the pod's index in its Job or StatefulSet. site is "" without both.
			site := cmp.Or(meta.Labels[planetapi.LocationLabel], planetapi.SiteByIndex(meta.Labels, p.sites))
			known = &pod{name: meta.Name, workload: w, site: site}
			select {
			case p.wake <- struct{}{}:
			default:
			}
		}
		current[meta.UID] = known
		load[known.site]++
		if known.site == "" {
			unassigned = append(unassigned, known)
		} else if p.isOutsideGroup(known, o.Spec.NodeName) {
			p.misplaced[meta.Name] = true
		}
	}
	// A pod without a label or an index gets the site with the fewest pods.
	// The controller has the same rule, but would apply it only after the pod has a node.
	for _, o := range unassigned {
		o.site = slices.MinFunc(p.sites, func(a, b string) int { return load[a] - load[b] })
		o.assigned = true
		load[o.site]++
	}
	p.pods = current
}

// isOutsideGroup reports whether the scheduler has put a pod on a node outside the pod's chosen group.
// It returns false for a pod that has no node yet, or for which no group was chosen.
func (p *Placer) isOutsideGroup(o *pod, nodeName string) bool {
	nodes := p.nodes(o)
	isInGroup := slices.ContainsFunc(nodes, func(n *node) bool { return n.Metadata.Name == nodeName })
	return nodeName != "" && len(nodes) > 0 && !isInGroup
}

// nodes returns the nodes of the group that was chosen for the pod. It returns none if the plan has no pod of that
// workload in that site.
func (p *Placer) nodes(o *pod) (nodes []*node) {
	demand, planned := o.workload.demands[o.site]
	for _, n := range p.cluster.nodes {
		if planned && n.group == p.groups[demand] {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Run adds the node affinity to the observed pods and removes their gate. It returns nil when ctx ends, and an error
// if pods cannot be patched.
func (p *Placer) Run(ctx context.Context) error {
	failures := 0  // in a row
	wake := p.wake // nil during the pause after a failure
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-retry:
		case <-wake:
		}
		err := p.release(ctx)
		if err == nil || ctx.Err() != nil {
			failures = 0
			wake, retry = p.wake, nil
			continue
		}
		failures++
		if failures == tries {
			return fmt.Errorf("remove the scheduling gate %s: %w", gate, err)
		}
		wake, retry = nil, time.After(pause) // so that the watch can report a deleted pod
	}
}

// release patches the pods that still have their gate. Pods with the same patch share kubectl calls.
// A patch is idempotent, so all pods of a failed call can be patched again.
func (p *Placer) release(ctx context.Context) error {
	byPatch := make(map[string][]*pod)
	p.mu.Lock()
	for _, o := range p.pods {
		if !o.released {
			patch := p.patch(o)
			byPatch[patch] = append(byPatch[patch], o)
		}
	}
	p.mu.Unlock()
	var g errgroup.Group
	g.SetLimit(parallel)
	for patch, all := range byPatch {
		for pods := range slices.Chunk(all, batch) {
			g.Go(func() error {
				args := []string{"patch", "--type=strategic", "--patch=" + patch, "pods"}
				for _, o := range pods {
					args = append(args, o.name)
				}
				err := p.cluster.client.Run(ctx, nil, io.Discard, args...)
				for _, o := range pods {
					o.released = err == nil // only Run uses this field
				}
				return err
			})
		}
	}
	return g.Wait()
}

// patch returns the strategic merge patch that removes a pod's gate, and makes the pod prefer the nodes of its group.
func (p *Placer) patch(o *pod) string {
	patch := make(map[string]any)
	spec := child(patch, "spec")
	spec["schedulingGates"] = []any{map[string]string{"name": gate, "$patch": "delete"}}
	if o.assigned {
		child(child(patch, "metadata"), "labels")[planetapi.LocationLabel] = o.site
	}
	in := requirement{Key: hostname, Operator: "In"}
	for _, n := range p.nodes(o) {
		in.Values = append(in.Values, cmp.Or(n.Metadata.Labels[hostname], n.Metadata.Name))
	}
	if len(in.Values) > 0 {
		const highestWeight = 100
		forGroup := preference{highestWeight, term{MatchExpressions: []requirement{in}}}
		// The patch replaces the whole list, so it repeats the workload's own preferences.
		preferences := slices.Concat(o.workload.Spec.Affinity.NodeAffinity.Preferred, []preference{forGroup})
		child(child(spec, "affinity"), "nodeAffinity")["preferredDuringSchedulingIgnoredDuringExecution"] = preferences
	}
	text, _ := json.Marshal(patch) // its types cannot fail
	return string(text)
}

// Warnings says which targets the choice misses, and which pods the scheduler has so far put on other nodes.
func (p *Placer) Warnings() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	warnings := slices.Clone(p.warnings)
	if names := slices.Sorted(maps.Keys(p.misplaced)); len(names) > 0 {
		warnings = append(warnings, fmt.Sprintf("the scheduler has put %d of the pods, such as %s, on other nodes than those whose RTTs fit; "+
			"those nodes may be full, or the pods have constraints that spread them", len(names), names[0]))
	}
	return warnings
}
