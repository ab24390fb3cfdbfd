package steps

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// UpgradeOptions are what an upgrade needs to know beside the Input.
type UpgradeOptions struct {
	Drain Drain
	// Runtimes are the versions of containerd that nodes get whose own the new version of
	// Kubernetes does not bear, as their source names them. Input.Containerd has them, too.
	Runtimes map[string]string
}

// Upgrade returns the steps that bring a cluster to the version that is decided now, and
// that change nothing where it has it.
//
// First come the API servers and what belongs to them, one control plane after another,
// and then the kubelets, one node after another: no kubelet may be newer than any API
// server (kubernetes.io/releases/version-skew-policy), and a node is empty only as long as
// its own kubelet is replaced. A node begins when the one before has proven itself.
func Upgrade(in Input, o UpgradeOptions) ([]phase.Step, error) {
	b, err := newBuilder(in)
	if err != nil {
		return nil, err
	}
	u := &upgrade{builder: b, options: o, begins: map[string]string{}}
	u.ready()
	u.backup()
	u.servers()
	u.restore()
	for _, h := range u.order() {
		u.turn(h)
	}
	b.prove()
	u.chain()
	u.lead()
	u.decided()
	if err := errors.Join(b.errs...); err != nil {
		return nil, err
	}
	return b.steps, nil
}

// upgrade makes the steps of an upgrade out of those that build a cluster.
type upgrade struct {
	*builder
	options UpgradeOptions
	planes  []*planeUpgrade
	addons  *addons
	last    string            // the step that the next one comes after
	begins  map[string]string // the first step of each node's turn
}

// order are the nodes in the order of their turns, control planes first.
func (u *upgrade) order() []*inventory.Host {
	all := u.controlPlanes()
	for _, h := range u.in.Inventory.Nodes() {
		if !h.Is(inventory.ControlPlane) {
			all = append(all, h)
		}
	}
	return all
}

// take makes steps of the build and takes them out of the list again.
func (u *upgrade) take(build func(*inventory.Host), h *inventory.Host) []phase.Step {
	n := len(u.steps)
	build(h)
	taken := slices.Clone(u.steps[n:])
	u.steps = u.steps[:n]
	return taken
}

// move puts a step of the build at another place, after the last one.
func (u *upgrade) move(p phase.Name, s phase.Step) {
	name := s.ID[strings.LastIndexByte(s.ID, '/')+1:]
	u.after(p, s.Host, name, &renewed{Action: s.Action, brought: []string{s.ID, fmt.Sprintf("%s/%s/packages", phase.Prepare, s.Host), fmt.Sprintf("%s/%s/%s", p, s.Host, name)}})
}

// after adds a step that comes after the last one, and is the last then.
func (u *upgrade) after(p phase.Name, host, name string, a phase.Action) {
	var needs []string
	if u.last != "" {
		needs = append(needs, u.last)
	}
	u.last = u.add(p, host, name, a, needs...)
}

// ready brings what does no harm beside the old version: images, and what was missing.
// kubeadm's record has to be right before new manifests are made from it.
func (u *upgrade) ready() {
	for _, h := range u.in.Inventory.Nodes() {
		for _, s := range u.take(u.brought, h) {
			if !u.replaces(s) {
				u.steps = append(u.steps, s)
			}
		}
		u.images(h)
	}
	u.add(phase.Prepare, u.controlPlanes()[0].Name, "kubeadm-config", &record{access: u.access})
}

// brought are the steps for what a bundle has beside images.
func (u *upgrade) brought(h *inventory.Host) {
	if u.in.Inventory.Cluster.Source == inventory.SourceBundle {
		u.fromBundle(h)
	}
}

// replaces says whether a step of fromBundle puts something new into the place of the old,
// which has its time.
func (*upgrade) replaces(s phase.Step) bool {
	name := s.ID[strings.LastIndexByte(s.ID, '/')+1:]
	return slices.Contains(programs, strings.TrimPrefix(name, "bin-")) || strings.HasPrefix(name, string(bundle.Plugin)+"-")
}

// programs has programs of Kubernetes replaced on a host, from where its source has them.
func (u *upgrade) programs(p phase.Name, h *inventory.Host, names ...string) {
	version := u.cluster.Version.String()
	switch u.in.Inventory.Cluster.Source {
	case inventory.SourceBundle:
		for _, s := range u.take(u.brought, h) {
			name := strings.TrimPrefix(s.ID[strings.LastIndexByte(s.ID, '/')+1:], "bin-")
			plugin := !slices.Contains(programs, name) && slices.Contains(names, "kubelet")
			if u.replaces(s) && (plugin || slices.Contains(names, name)) {
				u.move(p, s)
			}
		}
	case inventory.SourceAPT:
		versions := map[string]string{}
		for _, n := range names {
			versions[n] = strings.TrimPrefix(version, "v") + "-*"
		}
		u.move(p, phase.Step{
			ID: fmt.Sprintf("%s/%s/packages-%s", p, h.Name, names[0]), Host: h.Name,
			Action: action.Verified{Action: action.Packages{Versions: versions, Onward: true}, Check: installed(version, names...)},
		})
	default:
		u.after(p, h.Name, "programs-"+names[0], installed(version, names...))
	}
}

// servers renews what kubeadm runs on them, one after another.
func (u *upgrade) servers() {
	for i, h := range u.controlPlanes() {
		u.programs(phase.Planes, h, "kubeadm")
		p := &planeUpgrade{access: u.access, of: h, step: fmt.Sprintf("%s/%s/kubeadm-upgrade", phase.Planes, h.Name), first: i == 0}
		u.planes = append(u.planes, p)
		u.after(phase.Planes, h.Name, "kubeadm-upgrade", p)
		u.builder.last().Retry = upgradeRetries
		if i == 0 { // everything that can be prepared is there, and nothing was changed yet
			u.builder.last().Needs = append(u.builder.last().Needs, string(phase.Prepare)+"/", string(phase.Backup)+"/")
		}
	}
	u.addons = &addons{access: u.access, planes: u.planes, hosts: u.in.Hosts}
	u.after(phase.Planes, u.controlPlanes()[0].Name, "addons", u.addons)
}

// upgradeRetries is how often kubeadm tries again to upgrade a host: it ends with an error
// if its test pod has not run within a minute (createJob of phases/upgrade/health.go), and
// puts the manifests back if something does not come up in time.
const upgradeRetries = 1

// restore puts back what kubeadm replaces by its own when all control planes are new.
func (u *upgrade) restore() {
	first := u.controlPlanes()[0].Name
	for _, s := range []struct {
		name string
		phase.Action
	}{{"coredns", u.coreDNS()}, {"kube-dns", u.nearDNS()}} {
		u.after(phase.Policy, first, s.name, &afterwards{Action: s.Action, addons: u.addons})
	}
}

// lead comes after all turns: members of etcd hand over when their kubelet is replaced, too.
func (u *upgrade) lead() {
	if len(u.planes) > 1 {
		l := &leader{access: u.access, wanted: u.in.Decisions.Leader, warn: u.in.Warn}
		u.after(phase.Policy, u.controlPlanes()[0].Name, "etcd-leader", &afterwards{Action: l, addons: u.addons})
	}
}

// turn renews the kubelet of a node, and what runs containers there.
func (u *upgrade) turn(h *inventory.Host) {
	n := &nodeUpgrade{
		access: u.access, name: h.Name, version: u.cluster.Version.String(),
		ready: u.in.Inventory.Cluster.CNI.Mode != inventory.CNINone, plane: h.Is(inventory.ControlPlane),
	}
	u.after(phase.Nodes, h.Name, "drain", &drainNode{nodeUpgrade: n, Drain: u.options.Drain})
	u.begins[h.Name] = u.last
	u.builder.last().UndoOnFailure, u.builder.last().Stays = true, true
	if !h.Is(inventory.ControlPlane) {
		u.programs(phase.Nodes, h, "kubeadm")
		u.after(phase.Nodes, h.Name, "kubeadm-upgrade", &nodeConfig{nodeUpgrade: n})
		u.builder.last().Retry = upgradeRetries
	}
	u.runtime(h)
	u.programs(phase.Nodes, h, "kubelet", "kubectl")
	u.after(phase.Nodes, h.Name, "kubelet", &kubeletRestart{n})
	u.after(phase.Nodes, h.Name, "uncordon", &uncordonNode{n})
}

// chain lets each node wait for the proof of the one before.
func (u *upgrade) chain() {
	before := ""
	for _, h := range u.order() {
		for i := range u.steps {
			if s := &u.steps[i]; s.ID == u.begins[h.Name] && before != "" {
				s.Needs = append(s.Needs, before)
			}
		}
		before = fmt.Sprintf("%s/%s/node", phase.Prove, h.Name)
	}
}

// decided stores the version last: until then, whoever builds is told that an upgrade is
// not finished.
func (u *upgrade) decided() {
	text := u.decisions()
	proven := string(phase.Prove) + "/"
	for _, h := range u.in.Inventory.With(inventory.ControlPlane) {
		u.add(phase.Decide, h.Name, "decisions.json", action.File{Path: DecisionsFile, Content: text}, proven, u.last)
	}
	u.add(phase.Policy, u.controlPlanes()[0].Name, "configmap", u.decisionsMap(text), proven, u.last)
}
