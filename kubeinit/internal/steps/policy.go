package steps

import (
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// decide stores the decisions before any step that depends on them and cannot be repeated: a
// run that resumes an interrupted one must decide the same.
func (b *Builder) decide() {
	b.options()
	text := b.Decisions()
	for _, h := range b.in.Inventory.With(inventory.ControlPlane) {
		b.steps.Add(phase.Decide, h.Name, "decisions.json", action.File{Path: kube.DecisionsFile, Content: text}, needsOf(h.Name)...)
	}
}

// Decisions returns the content of kube.DecisionsFile.
func (b *Builder) Decisions() []byte {
	text, err := b.in.Decisions.Encode()
	b.fail(err)
	return text
}

// DecisionsMap returns the action that stores the encoded decisions in a ConfigMap.
// Decisions returns the content of kube.DecisionsFile.
func (b *Builder) DecisionsMap(text []byte) phase.Action {
	return &objects{api: b.api, name: "ConfigMap kubeinit-decisions", text: kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap",
		"metadata": map[string]any{"name": "kubeinit-decisions", "namespace": "kube-system"},
		"data":     map[string]any{"decisions.json": string(text)},
	})}
}

// policy sets what only an administrator can, when all control planes have joined:
// before, it would only slow them down.
func (b *Builder) policy() {
	text := b.Decisions()
	planes := b.controlPlanes()
	first, last := planes[0], b.joined(planes[len(planes)-1])
	b.steps.Add(phase.Policy, first.Name, "configmap", b.DecisionsMap(text), last)
	for _, h := range b.in.Inventory.Nodes() {
		_, labels := kubeadm.KubeletLabels(b.in.Decisions.Labels[h.Name])
		r := b.in.Decisions.NodeRanges[h.Name]
		node := map[string]any{"apiVersion": "v1", "kind": "Node", "metadata": map[string]any{"name": h.Name, "labels": labels}}
		if r.IsValid() && b.in.Inventory.Cluster.CNI.Mode == inventory.CNIRoutes {
			// For other consumers; kubeinit's pod network does not read it.
			all := []string{r.String()}
			if s := b.in.Decisions.Second; s != nil {
				all = append(all, s.NodeRanges[h.Name].String())
			}
			node["spec"] = map[string]any{"podCIDR": r.String(), "podCIDRs": all}
		}
		b.steps.Add(phase.Policy, first.Name, "node-"+h.Name, &objects{api: b.api, name: "labels and pod range of node " + h.Name, text: kube.JSON(node)}, slices.Compact([]string{b.joined(h), last})...)
	}
	b.steps.Add(phase.Policy, first.Name, "coredns", b.CoreDNS(), last)
	b.steps.Add(phase.Policy, first.Name, "kube-dns", b.ZoneLocalDNS(), last)
	b.networkPolicy(last)
	b.leader(b.reconfigureOptions(b.reconfigure())) // last, because a restarting member gives up leadership
}

// ZoneLocalDNS sends DNS queries to a CoreDNS replica in the client's zone, if there is one.
// PreferSameZone and PreferClose mean the same; the first is always available from 1.35 on,
// and behind a feature gate before.
func (b *Builder) ZoneLocalDNS() phase.Action {
	near := "PreferSameZone"
	if b.cluster.Version.Minor < 35 {
		near = "PreferClose"
	}
	return &objects{api: b.api, name: "zone-local DNS", text: kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "Service",
		"metadata": map[string]any{"name": "kube-dns", "namespace": "kube-system"},
		"spec":     map[string]any{"trafficDistribution": near},
	})}
}

// CoreDNS spreads as many replicas as there are sites, at least two, over them.
func (b *Builder) CoreDNS() phase.Action {
	sites := map[string]bool{}
	for _, h := range b.in.Inventory.Nodes() {
		sites[h.Site] = true
	}
	labels := map[string]any{"k8s-app": "kube-dns"}
	return &objects{api: b.api, name: "CoreDNS in every site", text: kube.JSON(map[string]any{
		"apiVersion": "apps/v1", "kind": "Deployment",
		"metadata": map[string]any{"name": "coredns", "namespace": "kube-system"},
		"spec": map[string]any{
			"replicas": max(2, len(sites)),
			"template": map[string]any{"spec": map[string]any{
				"topologySpreadConstraints": []any{map[string]any{
					"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway",
					"labelSelector": map[string]any{"matchLabels": labels},
				}},
			}},
		},
	})}
}
