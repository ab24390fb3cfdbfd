package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// repairManifests adds the steps that restore lost static pod manifests, on one control plane at a time. It returns the ID
// of the last step. The steps that need a healthy etcd must wait for that step.
func (b *Builder) repairManifests(secrets *credentials) (last string) {
	for _, h := range b.controlPlanes() {
		var needs []string
		if last != "" {
			needs = append(needs, last)
		}
		needs = append(needs, b.joined(h))
		last = b.steps.Add(phase.Policy, h.Name, "manifests", &manifests{secrets: secrets, of: h, node: b.node(h)}, needs...)
	}
	return last
}

// manifests is the action that has kubeadm write the lost static pod manifests of a control plane again.
type manifests struct {
	secrets *credentials
	of      *inventory.Host // the control plane
	node    kubeadm.Node
}

// String is the title of the step.
func (*manifests) String() string { return "manifests of the control plane" }

// missing returns the static pods whose manifests are lost. A manifest does not count as lost if the host has not joined,
// or if a certificate renewal or a restore has moved the manifest aside.
func (*manifests) missing(ctx context.Context, h host.Host) (pods []kube.StaticPod, err error) {
	// lacks reports whether a file is known not to exist. It collects all other errors in err.
	lacks := func(file string) bool {
		_, statErr := h.Stat(ctx, file)
		if !errors.Is(statErr, fs.ErrNotExist) {
			err = errors.Join(err, statErr)
			return false
		}
		return true
	}
	hasJoined := func() bool { return !lacks(kube.AdminConf) && !lacks(kube.KubeletConf) }
	for _, p := range kube.StaticPods {
		// The second path is where a renewal or a restore keeps the manifest while the pod must be stopped.
		lost := lacks(kube.Dir+"/manifests/"+p.Name+".yaml") && lacks(kube.Dir+"/kubeinit-"+p.Name+".yaml")
		if lost && hasJoined() {
			pods = append(pods, p)
		}
	}
	// Without its write-ahead log, the etcd member would start a new cluster. With the log, it ignores --initial-cluster.
	if len(pods) > 0 && pods[0].Name == "etcd" && lacks(kube.EtcdData+"/member/wal") {
		return nil, cli.Hint(fmt.Errorf("%s has neither a manifest nor data of etcd", h.Name()), "kubeinit reset -f FILE "+h.Name()+", then apply")
	}
	return pods, err
}

// Observe reports a change for each lost manifest.
func (m *manifests) Observe(ctx context.Context, h host.Host) (changes []phase.Change, err error) {
	pods, err := m.missing(ctx, h)
	for _, p := range pods {
		changes = append(changes, phase.Change{What: "manifest of " + p.Name, To: "written again by kubeadm"})
	}
	return changes, err
}

// Apply writes the manifests, and waits for their pods.
func (m *manifests) Apply(ctx context.Context, h host.Host, log func(string)) error {
	pods, missingErr := m.missing(ctx, h)
	config, err := m.secrets.config(m.node)
	if err := errors.Join(missingErr, err); err != nil {
		return err
	}
	for _, p := range pods {
		if err := kube.WithConfig(ctx, h, "manifest", config, func(file string) error {
			_, err := h.Run(ctx, host.Command{Args: slices.Concat([]string{"kubeadm", "init", "phase"}, p.Phase, []string{"--config", file}), Output: log})
			return err
		}); err != nil {
			return err
		}
	}
	for _, p := range pods {
		if err := p.Wait(ctx, m.of, h); err != nil {
			return err
		}
	}
	return nil
}

// Verify observes again.
func (m *manifests) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, m) }

// Undo does nothing: the files are removed with the node.
func (*manifests) Undo(context.Context, host.Host) error { return nil }
