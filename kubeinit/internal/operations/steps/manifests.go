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

// repairManifests precedes the steps that need a healthy etcd, and returns its last step.
func (b *Builder) repairManifests(secrets *credentials) string {
	var last []string
	for _, h := range b.controlPlanes() {
		last = []string{b.steps.Add(phase.Policy, h.Name, "manifests", &manifests{secrets, h, b.node(h)}, append(last, b.joined(h))...)}
	}
	return last[0]
}

// manifests has kubeadm write the manifests of static pods that a control plane has lost.
type manifests struct {
	secrets *credentials
	of      *inventory.Host
	node    kubeadm.Node
}

// String is the title of the step.
func (*manifests) String() string { return "manifests of the control plane" }

// missing leaves out a host that has not joined, and a manifest that a renewal or a restore has moved aside.
func (*manifests) missing(ctx context.Context, h host.Host) (pods []kube.StaticPod, err error) {
	lacks := func(file string) bool {
		_, statErr := h.Stat(ctx, file)
		if !errors.Is(statErr, fs.ErrNotExist) {
			err = errors.Join(err, statErr)
			return false
		}
		return true
	}
	for _, p := range kube.StaticPods {
		if lacks(kube.Dir+"/manifests/"+p.Name+".yaml") && lacks(kube.Dir+"/kubeinit-"+p.Name+".yaml") && !lacks(kube.AdminConf) && !lacks(kube.KubeletConf) {
			pods = append(pods, p)
		}
	}
	// Without its log, the member would found a new etcd cluster. With its log, the member ignores --initial-cluster.
	if len(pods) > 0 && pods[0].Name == "etcd" && lacks(kube.EtcdData+"/member/wal") {
		return nil, cli.Hint(fmt.Errorf("%s has neither a manifest nor data of etcd", h.Name()), "kubeinit reset -f FILE "+h.Name()+", then apply")
	}
	return pods, err
}

// Observe looks for the files.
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
