package upgrade

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// Options are what an upgrade needs to know beside the Input.
type Options struct {
	Drain Drain
	// Runtimes has the containerd version to install, by host name, as the package source names the version. Only nodes
	// whose containerd the target version does not support have an entry. Input.Containerd has these versions too.
	Runtimes map[string]string
}

// Steps returns the steps that upgrade a cluster to the target version. They are idempotent.
//
// Control planes come first, one at a time, then the kubelets, one node at a time: no kubelet
// may be newer than any API server (kubernetes.io/releases/version-skew-policy), and a node is
// drained only while its own kubelet is replaced. A node starts after the previous one is
// verified.
func Steps(in steps.Input, o Options) ([]phase.Step, error) {
	b, err := steps.NewBuilder(in)
	if err != nil {
		return nil, err
	}
	u := &builder{install: b, in: in, api: b.API(), cluster: b.Cluster(), options: o, firstStep: map[string]string{}}
	u.prepare()
	u.backup()
	u.upgradeControlPlanes()
	u.reapplyDNS()
	for _, h := range u.order() {
		u.upgradeNode(h)
	}
	u.steps = b.WithVerification(u.steps)
	u.serialiseNodes()
	u.moveLeader()
	u.storeDecisions()
	u.steps = b.WithLentNodes(u.steps)
	if err := errors.Join(append(u.errs, b.Err())...); err != nil {
		return nil, err
	}
	return u.steps, nil
}

// builder makes the steps of an upgrade. Where it can, it reuses the steps that install a cluster.
//
// A step has the ID phase/host/name, and waits only for the steps in its Needs. Uploads and snapshots go directly into
// steps, and so run in parallel. Every step that disturbs the cluster goes through addNext, which forms one sequence.
type builder struct {
	install   *steps.Builder // builds the steps of an installation
	in        steps.Input
	api       *kube.Client
	cluster   kubeadm.Cluster
	steps     phase.List // the steps of the upgrade so far
	errs      []error    // reported when all steps are built
	options   Options
	planes    []*planeUpgrade   // the action of each control plane, in upgrade order
	addons    *addons           // the action that upgrades kube-proxy and CoreDNS
	last      string            // the ID of the step that addNext has added last
	firstStep map[string]string // the ID of each node's first step, by host name
}

// order returns the nodes in upgrade order, control planes first. It leaves out the hosts that this run must not change.
func (u *builder) order() []*inventory.Host {
	all := u.controlPlanes()
	for _, h := range u.in.Inventory.Nodes() {
		if !h.Is(inventory.ControlPlane) {
			all = append(all, h)
		}
	}
	return slices.DeleteFunc(all, func(h *inventory.Host) bool { return u.in.Skipped[h.Name] })
}

// reuse adds a step of the installation as the next step of phase p. The step replaces what an installation or an earlier
// upgrade has put on the host.
func (u *builder) reuse(p phase.Name, s phase.Step) {
	name := stepName(s)
	// The steps that may have installed the same files, and so may have saved the host's original state in the journal.
	replaced := []string{
		s.ID, // the same step in the installation
		fmt.Sprintf("%s/%s/packages", phase.Prepare, s.Host), // the installation from packages
		fmt.Sprintf("%s/%s/%s", p, s.Host, name),             // this step in an earlier upgrade
	}
	u.addNext(p, s.Host, name, &replacement{Action: s.Action, replaced: replaced})
}

// stepName returns the last part of a step's ID, which has the form phase/host/name.
func stepName(s phase.Step) string { return s.ID[strings.LastIndexByte(s.ID, '/')+1:] }

// allStepsOf returns the entry of phase.Step.Needs that makes a step wait for a whole phase.
func allStepsOf(p phase.Name) string { return string(p) + "/" }

// addNext adds a step that waits for u.last, and makes the new step u.last. Such steps therefore run one at a time.
func (u *builder) addNext(p phase.Name, host, name string, a phase.Action) {
	var needs []string
	if u.last != "" {
		needs = append(needs, u.last)
	}
	u.last = u.steps.Add(p, host, name, a, needs...)
}

// prepare adds the steps that do not disturb the running version: they upload images and missing files. prepare also
// updates the ConfigMap kubeadm-config, from which kubeadm generates the new manifests.
func (u *builder) prepare() {
	for _, h := range u.in.Inventory.Nodes() {
		if u.in.Skipped[h.Name] {
			continue
		}
		for _, s := range u.install.BundleSteps(h) {
			if !overwritesProgram(s) {
				u.steps = append(u.steps, s)
			}
		}
		u.steps = append(u.steps, u.install.ImageSteps(h)...)
		u.steps = append(u.steps, u.install.RepositorySteps(h)...)
	}
	u.steps.Add(phase.Prepare, u.controlPlanes()[0].Name, "kubeadm-config", u.install.KubeadmConfig())
}

// overwritesProgram reports whether a bundle step overwrites a Kubernetes program or a CNI plug-in. These files are in
// use, so the step must wait for the upgrade of its node.
func overwritesProgram(s phase.Step) bool {
	name := stepName(s)
	isProgram := slices.Contains(steps.Programs, strings.TrimPrefix(name, "bin-"))
	isPlugin := strings.HasPrefix(name, string(bundle.Plugin)+"-")
	return isProgram || isPlugin
}

// upgradePrograms adds the steps that replace the named Kubernetes programs on a host, from the cluster's source.
// From a bundle, the CNI plug-ins are replaced together with the kubelet.
func (u *builder) upgradePrograms(p phase.Name, h *inventory.Host, names ...string) {
	version := u.cluster.Version.Tag()
	switch u.in.Inventory.Cluster.Source {
	case inventory.SourceBundle:
		for _, s := range u.install.BundleSteps(h) {
			if !overwritesProgram(s) {
				continue
			}
			name := strings.TrimPrefix(stepName(s), "bin-")
			isPlugin := !slices.Contains(steps.Programs, name)
			goesWithKubelet := isPlugin && slices.Contains(names, "kubelet")
			if goesWithKubelet || slices.Contains(names, name) {
				u.reuse(p, s)
			}
		}
	case inventory.SourceAPT, inventory.SourcePackages:
		versions := map[string]string{}
		for _, n := range names {
			versions[n] = strings.TrimPrefix(version, "v") + "-*" // any package revision of the version
		}
		packages := u.install.Packages(h, action.Packages{Versions: versions, Upgrade: true})
		u.reuse(p, phase.Step{
			ID: fmt.Sprintf("%s/%s/packages-%s", p, h.Name, names[0]), Host: h.Name,
			Action: action.Verified{Action: packages, Check: steps.Installed(version, names...)},
		})
	default: // An administrator installs the programs, so the step only checks their version.
		u.addNext(p, h.Name, "programs-"+names[0], steps.Installed(version, names...))
	}
}

// upgradeControlPlanes upgrades the control planes one at a time, then the add-ons.
func (u *builder) upgradeControlPlanes() {
	for i, h := range u.controlPlanes() {
		u.upgradePrograms(phase.Planes, h, "kubeadm")
		id := fmt.Sprintf("%s/%s/kubeadm-upgrade", phase.Planes, h.Name)
		p := &planeUpgrade{api: u.api, cluster: u.cluster, node: h, step: id, first: i == 0}
		u.planes = append(u.planes, p)
		u.addNext(phase.Planes, h.Name, "kubeadm-upgrade", p)
		u.steps.Last().Retry = upgradeRetries
		if i == 0 { // kubeadm changes nothing until all hosts are prepared and all snapshots are saved.
			u.steps.Last().Needs = append(u.steps.Last().Needs, allStepsOf(phase.Prepare), allStepsOf(phase.Backup))
		}
	}
	u.addons = &addons{api: u.api, cluster: u.cluster, planes: u.planes, hosts: u.in.Hosts}
	u.addNext(phase.Planes, u.controlPlanes()[0].Name, "addons", u.addons)
}

// upgradeRetries is how often a failed kubeadm upgrade of a host is repeated. kubeadm can fail on a slow host: it ends
// with an error if its test pod has not run within a minute (createJob of phases/upgrade/health.go), and it rolls the
// manifests back if a component does not start in time.
const upgradeRetries = 1

// reapplyDNS reapplies the DNS settings that kubeadm overwrites when it upgrades the add-ons.
func (u *builder) reapplyDNS() {
	first := u.controlPlanes()[0].Name
	for _, s := range []struct {
		name string
		phase.Action
	}{{"coredns", u.install.CoreDNS()}, {"kube-dns", u.install.ZoneLocalDNS()}} {
		u.addNext(phase.Policy, first, s.name, &afterAddons{Action: s.Action, addons: u.addons})
	}
}

// moveLeader adds the step that moves etcd's leader to the decided member. The step comes after all nodes, because an
// etcd member also loses the leadership when its kubelet is replaced.
func (u *builder) moveLeader() {
	if len(u.planes) > 1 {
		l := etcd.MoveLeader(u.api, u.in.Decisions.Leader, u.in.Warn)
		u.addNext(phase.Policy, u.controlPlanes()[0].Name, "etcd-leader", &afterAddons{Action: l, addons: u.addons})
	}
}

// upgradeNode upgrades the kubelet and the container runtime of a node.
func (u *builder) upgradeNode(h *inventory.Host) {
	n := &nodeUpgrade{
		api: u.api, cluster: u.cluster, name: h.Name, version: u.cluster.Version.Tag(),
		wantReady: u.in.Inventory.Cluster.CNI.Mode != inventory.CNINone, controlPlane: h.Is(inventory.ControlPlane),
	}
	u.addNext(phase.Nodes, h.Name, "drain", &drainNode{nodeUpgrade: n, Drain: u.options.Drain})
	u.firstStep[h.Name] = u.last
	u.steps.Last().UndoOnFailure = true // If the drain fails, the node is uncordoned.
	u.steps.Last().Stays = true         // If a later step fails, the node stays cordoned.
	if !h.Is(inventory.ControlPlane) {  // On a control plane, upgradeControlPlanes has already run the new kubeadm.
		u.upgradePrograms(phase.Nodes, h, "kubeadm")
		u.addNext(phase.Nodes, h.Name, "kubeadm-upgrade", &nodeConfig{nodeUpgrade: n})
		u.steps.Last().Retry = upgradeRetries
	}
	u.upgradeContainerd(h)
	u.upgradePrograms(phase.Nodes, h, "kubelet", "kubectl")
	u.addNext(phase.Nodes, h.Name, "kubelet-certificate", certs.Kubelet{API: u.api, Node: h})
	u.addNext(phase.Nodes, h.Name, "kubelet", &kubeletRestart{n})
	u.addNext(phase.Nodes, h.Name, "uncordon", &uncordonNode{n})
}

// serialiseNodes makes the first step of each node wait for the verification of the previous node.
func (u *builder) serialiseNodes() {
	previousVerified := ""
	for _, h := range u.order() {
		for i := range u.steps {
			s := &u.steps[i]
			if s.ID == u.firstStep[h.Name] && previousVerified != "" {
				s.Needs = append(s.Needs, previousVerified)
			}
		}
		previousVerified = fmt.Sprintf("%s/%s/node", phase.Verify, h.Name)
	}
}

// storeDecisions stores the decisions, which contain the target version, after the verification. Until then,
// kubeinit apply reports an unfinished upgrade.
func (u *builder) storeDecisions() {
	text := u.install.Decisions()
	verified := allStepsOf(phase.Verify)
	for _, h := range u.in.Inventory.With(inventory.ControlPlane) {
		u.steps.Add(phase.Decide, h.Name, "decisions.json", action.File{Path: kube.DecisionsFile, Content: text}, verified, u.last)
	}
	u.steps.Add(phase.Policy, u.controlPlanes()[0].Name, "configmap", u.install.DecisionsMap(text), verified, u.last)
}

// backup has every etcd member save a snapshot on its host before anything changes, so that
// any surviving control plane has one.
func (u *builder) backup() {
	for _, h := range u.controlPlanes() {
		u.steps.Add(phase.Backup, h.Name, "etcd", &etcdBackup{api: u.api, cluster: u.cluster, node: h})
	}
}

// controlPlanes returns the control planes in the order of their upgrade.
func (u *builder) controlPlanes() []*inventory.Host {
	return kube.ControlPlanes(u.in.Inventory, u.in.Decisions.First)
}
