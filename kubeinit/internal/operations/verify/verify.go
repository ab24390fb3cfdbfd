package verify

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Config describes the cluster to verify.
type Config struct {
	Inventory *inventory.Inventory
	Decisions plan.Decisions
	Hosts     map[string]host.Host
	API       *kube.Client
	// Program returns the path of kubeinit on a node.
	Program func(host string) string
	// PauseImage is the sandbox image of the nodes.
	PauseImage string
	// Warn receives warnings, from any goroutine. It may be nil.
	Warn func(string)
}

// Append returns steps followed by the steps that verify their effect. It wraps the
// actions of steps, to learn which of them still have changes pending.
func Append(steps phase.List, c Config) phase.List {
	b := &checker{cfg: c, steps: slices.Clone(steps)}
	b.addAll()
	return b.steps
}

// checker builds the verification steps.
type checker struct {
	cfg   Config
	steps phase.List
}

// addAll checks every node, the paths between it and the control planes, the pod network, and
// the DNS and API Services from every node.
func (b *checker) addAll() {
	all, addons := b.watch(), &addons{api: b.cfg.API, warn: b.cfg.Warn}
	// Without a pod network no node becomes ready; the operator installs one later.
	network := b.cfg.Inventory.Cluster.CNI.Mode != inventory.CNINone
	for _, h := range b.cfg.Inventory.Nodes() {
		n := &nodeCheck{
			api: b.cfg.API, addons: addons, name: h.Name, address: h.NodeIP.String(), second: h.SecondIP,
			endpoint: b.cfg.Decisions.Endpoint.String(), ready: network,
		}
		on := slices.DeleteFunc(slices.Clone(all), func(w *watched) bool { return !b.concerns(w.step, h) })
		b.add(h, "node", "verification of node "+h.Name, n.run, on)
	}
	if !network {
		return
	}
	first := kube.ControlPlanes(b.cfg.Inventory, b.cfg.Decisions.First)[0]
	b.addTestPods(all)
	var before []string
	if look := b.podCheck(); look != nil {
		before = append(before, b.add(first, "pods", "verification of the pod network", look.run, all))
		if s := b.cfg.Decisions.Second; s != nil {
			before = append(before, b.add(first, "second-pods", "verification of the pod network of "+s.PodSupernet.String(), look.between(s.NodeRanges).run, all))
		}
	}
	replicas := func(ctx context.Context, _ host.Host) error { return checkCoreDNS(ctx, b.cfg.API) }
	before = append(before, b.add(first, "coredns", "verification of CoreDNS", addons.needing(replicas, kube.KubeProxy, kube.CoreDNS), all))
	for _, h := range b.cfg.Inventory.Nodes() {
		b.addAfter(h, "services", "verification of DNS and API on node "+h.Name, addons.needing(b.serviceCheck().run, kube.KubeProxy, kube.CoreDNS, kube.DNSService), all, before)
	}
}

// addTestPods runs on the last node, in parallel with the checks of the first control plane. It waits by itself, so
// it is not a deferredCheck.
func (b *checker) addTestPods(after []*watched) {
	pods := &testPods{api: b.cfg.API, image: b.cfg.PauseImage}
	for _, h := range b.cfg.Inventory.Nodes() {
		pods.nodes = append(pods.nodes, h.Name)
	}
	b.steps.Add(phase.Verify, pods.nodes[len(pods.nodes)-1], "test-pods", action.Check{Name: "a test pod on each node", Test: pods.run}, needsOf(after)...)
}

// concerns reports whether a node depends on a step: its own steps, those of the first control
// plane, and those of gateways and load balancers.
func (b *checker) concerns(s phase.Step, node *inventory.Host) bool {
	first := kube.ControlPlanes(b.cfg.Inventory, b.cfg.Decisions.First)[0].Name
	if name, ok := strings.CutPrefix(s.ID, fmt.Sprintf("%s/%s/node-", phase.Policy, first)); ok {
		return name == node.Name
	}
	if s.ID == fmt.Sprintf("%s/%s/coredns", phase.Policy, first) {
		return false // it waits for all nodes
	}
	on := b.cfg.Inventory.Host(s.Host) // nil for a node that is not verified
	return s.Host == node.Name || s.Host == first && s.Phase != phase.Policy || on != nil && !on.IsNode()
}

// add adds a check that needs the steps on, and returns its ID.
func (b *checker) add(h *inventory.Host, name, what string, look func(context.Context, host.Host) error, on []*watched) string {
	return b.addAfter(h, name, what, look, on, needsOf(on))
}

// needsOf returns the needs of a step that comes after the steps on.
func needsOf(on []*watched) []string {
	var needs []string
	for _, w := range on {
		// Use the phase and host prefix where that is equivalent, for legibility.
		need := w.step.ID
		if w.step.Phase != phase.Policy {
			need = fmt.Sprintf("%s/%s/", w.step.Phase, w.step.Host)
		}
		if !slices.Contains(needs, need) {
			needs = append(needs, need)
		}
	}
	return needs
}

// addAfter adds a check of the steps on, with explicit needs.
func (b *checker) addAfter(h *inventory.Host, name, what string, look func(context.Context, host.Host) error, on []*watched, needs []string) string {
	p := &deferredCheck{check: look, on: on, hosts: b.cfg.Hosts, wait: checkTimeout, pause: checkInterval}
	return b.steps.Add(phase.Verify, h.Name, name, action.Check{Name: what, Test: p.run}, needs...)
}
