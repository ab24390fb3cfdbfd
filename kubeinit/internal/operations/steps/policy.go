package steps

import (
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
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
func (b *Builder) DecisionsMap(text []byte) phase.Action {
	return &objects{api: b.api, name: "ConfigMap kubeinit-decisions", text: kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap",
		"metadata": map[string]any{"name": "kubeinit-decisions", "namespace": "kube-system"},
		"data":     map[string]any{"decisions.json": string(text)},
	})}
}

// policy sets what only an administrator can, when all control planes have joined:
// before, it would only slow them down.
func (b *Builder) policy(secrets *credentials) {
	text := b.Decisions()
	planes := b.controlPlanes()
	first, last := planes[0], b.joined(planes[len(planes)-1])
	b.steps.Add(phase.Policy, first.Name, "configmap", b.DecisionsMap(text), last)
	var nodes []string
	for _, h := range b.in.Inventory.Nodes() {
		nodes = append(nodes, b.steps.Add(phase.Policy, first.Name, "node-"+h.Name, b.nodeObject(h), slices.Compact([]string{b.joined(h), last})...))
		b.steps.Add(phase.Policy, h.Name, "kubelet-certificate", certs.Kubelet{API: b.api, Node: h, Joins: true}, slices.Compact([]string{b.joined(h), last})...)
	}
	b.steps.Add(phase.Policy, first.Name, "kube-dns", b.ZoneLocalDNS(), last)
	b.networkPolicy(last)
	b.reconfigured = b.reconfigureOptions(b.reconfigure(b.repairManifests(secrets)))
	b.leader(b.reconfigured) // after the others, because a restarting member gives up leadership
	// The scheduler spreads the replicas over the nodes that are ready then.
	dns := b.CoreDNS()
	if b.in.Inventory.Cluster.CNI.Mode != inventory.CNINone {
		dns = &whenZonesReady{dns, b.api, &b.dnsReplaced}
	}
	b.steps.Add(phase.Policy, first.Name, "coredns", dns, append(nodes, string(phase.PodNet)+"/")...)
	b.testbed(last)
	for _, h := range b.in.Inventory.Nodes() {
		b.timers(h)
	}
}
