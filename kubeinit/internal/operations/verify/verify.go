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
	Decisions plan.Decisions // the parameters with which the cluster is built, such as its address ranges
	Hosts     map[string]host.Host
	API       *kube.Client
	// Skipped has the hosts that the run leaves out, because they do not answer.
	Skipped map[string]bool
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

// checker builds the verification steps. Each check has prerequisites: the earlier steps that must be done before the
// check can pass. The check of a node has only the steps that concern this node, so that it need not wait for other
// nodes. The checks of the pod network, of CoreDNS and of the Services have all earlier steps.
type checker struct {
	cfg   Config
	steps phase.List
}

// checkFunc is a check that changes nothing. Its argument is the host of the check's step.
type checkFunc = func(context.Context, host.Host) error

// addAll adds the checks of every node, of the paths between the node and the control planes, of the pod network, and of
// the DNS and API Services from every node.
func (b *checker) addAll() {
	allSteps := b.watch() // the steps before the verification, each of which records whether it is done
	addons := &addons{api: b.cfg.API, warn: b.cfg.Warn}
	// Without a pod network no node becomes ready; the operator installs a pod network later.
	hasPodNetwork := b.cfg.Inventory.Cluster.CNI.Mode != inventory.CNINone
	for _, h := range b.cfg.Inventory.Nodes() {
		n := &nodeCheck{
			api: b.cfg.API, addons: addons, name: h.Name, address: h.NodeIP.String(), secondAddress: h.SecondIP,
			endpoint: b.cfg.Decisions.Endpoint.String(), wantReady: hasPodNetwork,
		}
		prerequisites := slices.DeleteFunc(slices.Clone(allSteps), func(w *watched) bool { return !b.concerns(w.step, h) })
		b.add(h, "node", "verification of node "+h.Name, n.run, prerequisites)
	}
	if !hasPodNetwork {
		return
	}
	first := kube.ControlPlanes(b.cfg.Inventory, b.cfg.Decisions.First)[0]
	b.addTestPods(allSteps)
	var beforeServices []string // the IDs of the checks that must pass before the Services are checked
	if pods := b.podCheck(); pods != nil {
		beforeServices = append(beforeServices, b.add(first, "pods", "verification of the pod network", pods.run, allSteps))
		if s := b.cfg.Decisions.Second; s != nil { // the second address family of a dual-stack cluster
			title := "verification of the pod network of " + s.PodSupernet.String()
			beforeServices = append(beforeServices, b.add(first, "second-pods", title, pods.withRanges(s.NodeRanges).run, allSteps))
		}
	}
	replicas := func(ctx context.Context, _ host.Host) error { return checkCoreDNS(ctx, b.cfg.API, b.cfg.Skipped) }
	// needing ignores the failure of a check if an administrator has removed any of the named add-ons.
	coreDNS := addons.needing(replicas, kube.KubeProxy, kube.CoreDNS)
	beforeServices = append(beforeServices, b.add(first, "coredns", "verification of CoreDNS", coreDNS, allSteps))
	for _, h := range b.cfg.Inventory.Nodes() {
		services := addons.needing(b.serviceCheck().run, kube.KubeProxy, kube.CoreDNS, kube.DNSService)
		b.addAfter(h, "services", "verification of DNS and API on node "+h.Name, services, allSteps, beforeServices)
	}
}

// addTestPods adds the step that starts a test pod on each node. The step belongs to the last node, so that it runs in
// parallel with the checks of the first control plane. testPods polls by itself, and therefore needs no deferredCheck.
func (b *checker) addTestPods(after []*watched) {
	pods := &testPods{api: b.cfg.API, image: b.cfg.PauseImage}
	for _, h := range b.cfg.Inventory.Nodes() {
		pods.nodes = append(pods.nodes, h.Name)
	}
	lastNode := pods.nodes[len(pods.nodes)-1]
	b.steps.Add(phase.Verify, lastNode, "test-pods", action.Check{Name: "a test pod on each node", Test: pods.run}, needsOf(after)...)
}

// concerns reports whether the check of a node depends on a step. A node depends on its own steps, and on the steps of
// the first control plane, of gateways and of load balancers.
//
// The steps of the phase Policy are an exception. They run on the first control plane, but change API objects of the
// whole cluster. Of these steps, another node depends only on the step for its own Node object, "node-NAME".
func (b *checker) concerns(s phase.Step, node *inventory.Host) bool {
	first := kube.ControlPlanes(b.cfg.Inventory, b.cfg.Decisions.First)[0].Name
	if name, ok := strings.CutPrefix(s.ID, fmt.Sprintf("%s/%s/node-", phase.Policy, first)); ok {
		return name == node.Name
	}
	if s.ID == fmt.Sprintf("%s/%s/coredns", phase.Policy, first) {
		return false // This step waits for all nodes.
	}
	stepHost := b.cfg.Inventory.Host(s.Host) // nil for a node that is not verified
	buildsFirstPlane := s.Host == first && s.Phase != phase.Policy
	onGatewayOrBalancer := stepHost != nil && !stepHost.IsNode()
	return s.Host == node.Name || buildsFirstPlane || onGatewayOrBalancer
}

// add adds a step on h that runs check after the prerequisites, and returns the ID of the step.
func (b *checker) add(h *inventory.Host, name, title string, check checkFunc, prerequisites []*watched) string {
	return b.addAfter(h, name, title, check, prerequisites, needsOf(prerequisites))
}

// needsOf returns the entries of phase.Step.Needs that make a step wait for the prerequisites.
func needsOf(prerequisites []*watched) []string {
	var needs []string
	for _, w := range prerequisites {
		// A need that ends in a slash stands for all steps of a phase on a host, which keeps the list legible. A node may
		// depend on only some steps of the phase Policy (see concerns), so those steps are named one by one.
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

// addAfter is add with explicit needs. The needs decide when the executor starts the step. The prerequisites decide
// whether a failure of the check counts; see deferredCheck.
func (b *checker) addAfter(h *inventory.Host, name, title string, check checkFunc, prerequisites []*watched, needs []string) string {
	p := &deferredCheck{check: check, prerequisites: prerequisites, hosts: b.cfg.Hosts, timeout: checkTimeout, pause: checkInterval}
	return b.steps.Add(phase.Verify, h.Name, name, action.Check{Name: title, Test: p.run}, needs...)
}
