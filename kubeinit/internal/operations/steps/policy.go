package steps

import (
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// decide adds the steps that store the decisions, and the API server's option files, on each control plane. kubeadm runs
// after these steps and cannot be repeated with other values, so a run that resumes an interrupted run must find the decisions.
func (b *Builder) decide() {
	b.options()
	text := b.Decisions()
	for _, h := range b.in.Inventory.With(inventory.ControlPlane) {
		b.steps.Add(phase.Decide, h.Name, "decisions.json", action.File{Path: kube.DecisionsFile, Content: text}, hostPrepared(h.Name)...)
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

// policy adds the steps of phase.Policy, which configure the cluster that kubeadm has created:
//
//   - the ConfigMap with the decisions
//   - the Node object and the kubelet's serving certificate of each node
//   - cluster DNS, the NetworkPolicy engine and the test bed
//   - the settings of control-plane components that are already running
//   - the systemd timers for certificate renewal and backups
//
// The steps that change API objects wait until all control planes have joined, so that they do not slow those joins down.
func (b *Builder) policy(secrets *credentials) {
	decisions := b.Decisions()
	planes := b.controlPlanes()
	firstPlane := planes[0].Name
	// Control planes join one at a time, so all have joined when the step with this ID is done.
	planesJoined := b.joined(planes[len(planes)-1])

	b.steps.Add(phase.Policy, firstPlane, "configmap", b.DecisionsMap(decisions), planesJoined)
	nodeSteps := b.configureNodes(firstPlane, planesJoined)
	b.steps.Add(phase.Policy, firstPlane, "kube-dns", b.ZoneLocalDNS(), planesJoined)
	b.networkPolicy(planesJoined)
	b.updateControlPlanes(secrets)
	b.configureCoreDNS(firstPlane, nodeSteps)
	b.testbed(planesJoined)
	for _, h := range b.in.Inventory.Nodes() {
		b.timers(h)
	}
}

// configureNodes adds the steps that update the Node object of each node, and provide the kubelet's serving
// certificate. configureNodes returns the IDs of the steps for the Node objects.
func (b *Builder) configureNodes(firstPlane, planesJoined string) (nodeSteps []string) {
	for _, h := range b.in.Inventory.Nodes() {
		needs := slices.Compact([]string{b.joined(h), planesJoined}) // For the last control plane, both IDs are the same.
		id := b.steps.Add(phase.Policy, firstPlane, "node-"+h.Name, b.nodeObject(h), needs...)
		nodeSteps = append(nodeSteps, id)
		certificate := certs.Kubelet{API: b.api, Node: h, Joins: true}
		b.steps.Add(phase.Policy, h.Name, "kubelet-certificate", certificate, slices.Clone(needs)...)
		if !h.IsControlPlane() { // The timer of a control plane signs an expired client certificate itself.
			b.steps.Add(phase.Policy, h.Name, "kubelet-bootstrap", certs.Bootstrap(b.cluster.Endpoint), b.joined(h))
		}
	}
	return nodeSteps
}

// updateControlPlanes adds the steps that may restart control-plane components. Each group of steps waits for the last step
// of the previous group.
func (b *Builder) updateControlPlanes(secrets *credentials) {
	manifestsRepaired := b.repairManifests(secrets)
	decisionsApplied := b.reconfigure(manifestsRepaired)
	b.reconfigured = b.reconfigureOptions(decisionsApplied)
	b.leader(b.reconfigured) // The leader moves last, because an etcd member loses the leadership when it restarts.
}

// configureCoreDNS adds the step that configures CoreDNS. The scheduler spreads new replicas only over the nodes that are
// Ready when the step runs. The step therefore waits for the Node objects, for the pod network, and for a Ready node in each zone.
func (b *Builder) configureCoreDNS(firstPlane string, nodeSteps []string) {
	dns := b.CoreDNS()
	installsPodNetwork := b.in.Inventory.Cluster.CNI.Mode != inventory.CNINone
	if installsPodNetwork { // Otherwise the nodes may not become Ready during this run.
		dns = &whenZonesReady{Action: dns, api: b.api, dnsReplaced: &b.dnsReplaced}
	}
	b.steps.Add(phase.Policy, firstPlane, "coredns", dns, append(nodeSteps, allStepsOf(phase.PodNet))...)
}
