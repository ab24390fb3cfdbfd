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
	// Runtimes are the containerd versions, as the package source names them, for nodes whose
	// current one the new Kubernetes version does not support. Input.Containerd has them too.
	Runtimes map[string]string
}

// Steps returns the steps that upgrade a cluster to the decided version. They are idempotent.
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
	u.chain()
	u.moveLeader()
	u.storeDecisions()
	u.steps = b.WithLentNodes(u.steps)
	if err := errors.Join(append(u.errs, b.Err())...); err != nil {
		return nil, err
	}
	return u.steps, nil
}

// builder makes the steps of an upgrade out of those that build a cluster.
type builder struct {
	install   *steps.Builder
	in        steps.Input
	api       *kube.Client
	cluster   kubeadm.Cluster
	steps     phase.List
	errs      []error
	options   Options
	planes    []*planeUpgrade
	addons    *addons
	last      string            // the step that the next one comes after
	firstStep map[string]string // the first step of each node
}

// order returns the nodes in upgrade order, control planes first, without the skipped ones.
func (u *builder) order() []*inventory.Host {
	all := u.controlPlanes()
	for _, h := range u.in.Inventory.Nodes() {
		if !h.Is(inventory.ControlPlane) {
			all = append(all, h)
		}
	}
	return slices.DeleteFunc(all, func(h *inventory.Host) bool { return u.in.Skipped[h.Name] })
}

// move appends a step of the installation in another phase, after the last step.
func (u *builder) move(p phase.Name, s phase.Step) {
	name := s.ID[strings.LastIndexByte(s.ID, '/')+1:]
	u.after(p, s.Host, name, &replacement{Action: s.Action, replaced: []string{s.ID, fmt.Sprintf("%s/%s/packages", phase.Prepare, s.Host), fmt.Sprintf("%s/%s/%s", p, s.Host, name)}})
}

// after adds a step that comes after the last one, and is the last then.
func (u *builder) after(p phase.Name, host, name string, a phase.Action) {
	var needs []string
	if u.last != "" {
		needs = append(needs, u.last)
	}
	u.last = u.steps.Add(p, host, name, a, needs...)
}

// prepare uploads what is harmless next to the old version: images and missing files. The
// ConfigMap kubeadm-config must be current before new manifests are made from it.
func (u *builder) prepare() {
	for _, h := range u.in.Inventory.Nodes() {
		if u.in.Skipped[h.Name] {
			continue
		}
		for _, s := range u.install.BundleSteps(h) {
			if !u.replaces(s) {
				u.steps = append(u.steps, s)
			}
		}
		u.steps = append(u.steps, u.install.ImageSteps(h)...)
		u.steps = append(u.steps, u.install.RepositorySteps(h)...)
	}
	u.steps.Add(phase.Prepare, u.controlPlanes()[0].Name, "kubeadm-config", u.install.KubeadmConfig())
}

// replaces reports whether a bundle step overwrites a binary in use, and so must wait for its
// node's upgrade.
func (*builder) replaces(s phase.Step) bool {
	name := s.ID[strings.LastIndexByte(s.ID, '/')+1:]
	return slices.Contains(steps.Programs, strings.TrimPrefix(name, "bin-")) || strings.HasPrefix(name, string(bundle.Plugin)+"-")
}

// programs replaces Kubernetes binaries on a host, from the cluster's source.
func (u *builder) programs(p phase.Name, h *inventory.Host, names ...string) {
	version := u.cluster.Version.Tag()
	switch u.in.Inventory.Cluster.Source {
	case inventory.SourceBundle:
		for _, s := range u.install.BundleSteps(h) {
			name := strings.TrimPrefix(s.ID[strings.LastIndexByte(s.ID, '/')+1:], "bin-")
			plugin := !slices.Contains(steps.Programs, name) && slices.Contains(names, "kubelet")
			if u.replaces(s) && (plugin || slices.Contains(names, name)) {
				u.move(p, s)
			}
		}
	case inventory.SourceAPT, inventory.SourcePackages:
		versions := map[string]string{}
		for _, n := range names {
			versions[n] = strings.TrimPrefix(version, "v") + "-*"
		}
		u.move(p, phase.Step{
			ID: fmt.Sprintf("%s/%s/packages-%s", p, h.Name, names[0]), Host: h.Name,
			Action: action.Verified{Action: u.install.Packages(h, action.Packages{Versions: versions, Upgrade: true}), Check: steps.Installed(version, names...)},
		})
	default:
		u.after(p, h.Name, "programs-"+names[0], steps.Installed(version, names...))
	}
}

// upgradeControlPlanes upgrades the control planes one at a time, then the add-ons.
func (u *builder) upgradeControlPlanes() {
	for i, h := range u.controlPlanes() {
		u.programs(phase.Planes, h, "kubeadm")
		p := &planeUpgrade{api: u.api, cluster: u.cluster, of: h, step: fmt.Sprintf("%s/%s/kubeadm-upgrade", phase.Planes, h.Name), first: i == 0}
		u.planes = append(u.planes, p)
		u.after(phase.Planes, h.Name, "kubeadm-upgrade", p)
		u.steps.Last().Retry = upgradeRetries
		if i == 0 { // everything that can be prepared is there, and nothing was changed yet
			u.steps.Last().Needs = append(u.steps.Last().Needs, string(phase.Prepare)+"/", string(phase.Backup)+"/")
		}
	}
	u.addons = &addons{api: u.api, cluster: u.cluster, planes: u.planes, hosts: u.in.Hosts}
	u.after(phase.Planes, u.controlPlanes()[0].Name, "addons", u.addons)
}

// upgradeRetries is how often kubeadm tries again to upgrade a host: it ends with an error if
// its test pod has not run within a minute (createJob of phases/upgrade/health.go), and rolls
// the manifests back if something does not come up in time.
const upgradeRetries = 1

// reapplyDNS reapplies the DNS settings that kubeadm overwrites when it upgrades the add-ons.
func (u *builder) reapplyDNS() {
	first := u.controlPlanes()[0].Name
	for _, s := range []struct {
		name string
		phase.Action
	}{{"coredns", u.install.CoreDNS()}, {"kube-dns", u.install.ZoneLocalDNS()}} {
		u.after(phase.Policy, first, s.name, &afterAddons{Action: s.Action, addons: u.addons})
	}
}

// moveLeader comes after all nodes: an etcd member also gives up leadership when its kubelet
// is replaced.
func (u *builder) moveLeader() {
	if len(u.planes) > 1 {
		l := etcd.MoveLeader(u.api, u.in.Decisions.Leader, u.in.Warn)
		u.after(phase.Policy, u.controlPlanes()[0].Name, "etcd-leader", &afterAddons{Action: l, addons: u.addons})
	}
}

// upgradeNode upgrades the kubelet and the container runtime of a node.
func (u *builder) upgradeNode(h *inventory.Host) {
	n := &nodeUpgrade{
		api: u.api, cluster: u.cluster, name: h.Name, version: u.cluster.Version.Tag(),
		ready: u.in.Inventory.Cluster.CNI.Mode != inventory.CNINone, plane: h.Is(inventory.ControlPlane),
	}
	u.after(phase.Nodes, h.Name, "drain", &drainNode{nodeUpgrade: n, Drain: u.options.Drain})
	u.firstStep[h.Name] = u.last
	u.steps.Last().UndoOnFailure, u.steps.Last().Stays = true, true
	if !h.Is(inventory.ControlPlane) {
		u.programs(phase.Nodes, h, "kubeadm")
		u.after(phase.Nodes, h.Name, "kubeadm-upgrade", &nodeConfig{nodeUpgrade: n})
		u.steps.Last().Retry = upgradeRetries
	}
	u.runtime(h)
	u.programs(phase.Nodes, h, "kubelet", "kubectl")
	u.after(phase.Nodes, h.Name, "kubelet-certificate", certs.Kubelet{API: u.api, Node: h})
	u.after(phase.Nodes, h.Name, "kubelet", &kubeletRestart{n})
	u.after(phase.Nodes, h.Name, "uncordon", &uncordonNode{n})
}

// chain makes each node wait for the verification of the previous one.
func (u *builder) chain() {
	before := ""
	for _, h := range u.order() {
		for i := range u.steps {
			if s := &u.steps[i]; s.ID == u.firstStep[h.Name] && before != "" {
				s.Needs = append(s.Needs, before)
			}
		}
		before = fmt.Sprintf("%s/%s/node", phase.Verify, h.Name)
	}
}

// storeDecisions stores the version last: until then, apply reports an unfinished upgrade.
func (u *builder) storeDecisions() {
	text := u.install.Decisions()
	verified := string(phase.Verify) + "/"
	for _, h := range u.in.Inventory.With(inventory.ControlPlane) {
		u.steps.Add(phase.Decide, h.Name, "decisions.json", action.File{Path: kube.DecisionsFile, Content: text}, verified, u.last)
	}
	u.steps.Add(phase.Policy, u.controlPlanes()[0].Name, "configmap", u.install.DecisionsMap(text), verified, u.last)
}

// backup has every etcd member save a snapshot on its host before anything changes, so that
// any surviving control plane has one.
func (u *builder) backup() {
	for _, h := range u.controlPlanes() {
		u.steps.Add(phase.Backup, h.Name, "etcd", &etcdBackup{api: u.api, cluster: u.cluster, of: h})
	}
}

// controlPlanes are in the order of their upgrade.
func (u *builder) controlPlanes() []*inventory.Host {
	return kube.ControlPlanes(u.in.Inventory, u.in.Decisions.First)
}
