package steps

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// kubeadmConfig updates the ConfigMap kubeadm-config, from which kubeadm configures joining
// control planes. It must have the current decisions before they join.
type kubeadmConfig struct {
	api     *kube.Client
	cluster kubeadm.Cluster
}

// KubeadmConfig is the action that updates the ConfigMap kubeadm-config.
func (b *Builder) KubeadmConfig() phase.Action {
	return &kubeadmConfig{api: b.api, cluster: b.cluster}
}

// String is the title of the step.
func (*kubeadmConfig) String() string { return "ConfigMap kubeadm-config" }

// amended reads the ClusterConfiguration from the cluster, and returns its wanted text and the differences.
func (r *kubeadmConfig) amended(ctx context.Context) ([]byte, []kubeadm.Difference, error) {
	text, err := r.api.Kubectl(ctx, "-n", "kube-system", "get", "configmap", "kubeadm-config", "-o", "jsonpath={.data.ClusterConfiguration}")
	if err != nil {
		return nil, nil, err
	}
	return r.cluster.Amend([]byte(text))
}

// Observe compares the ConfigMap with the decisions. If there is no cluster yet, kubeadm init will write the right values.
// A ConfigMap that an administrator has removed is not created again.
func (r *kubeadmConfig) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	_, diffs, err := r.amended(ctx)
	if errors.Is(err, kube.ErrNoCluster) {
		return nil, nil
	}
	if err != nil && r.api.Removed(ctx, "configmap/kubeadm-config") {
		return nil, nil
	}
	var changes []phase.Change
	for _, d := range diffs {
		changes = append(changes, phase.Change{What: r.String() + ": " + d.What, From: d.From, To: d.To})
	}
	return changes, err
}

// Apply updates the ConfigMap.
func (r *kubeadmConfig) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	text, _, err := r.amended(ctx)
	if err != nil {
		return err
	}
	return r.api.Apply(ctx, kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap",
		"metadata": map[string]any{"name": "kubeadm-config", "namespace": "kube-system"},
		"data":     map[string]any{"ClusterConfiguration": string(text)},
	}))
}

// Verify observes again.
func (r *kubeadmConfig) Verify(ctx context.Context, h host.Host) error {
	return action.Verify(ctx, h, r)
}

// Undo does nothing: the change is removed with the cluster.
func (*kubeadmConfig) Undo(context.Context, host.Host) error { return nil }

// reconfigure adds the steps that apply the current decisions to running control planes, one at a time: etcd's timers and
// quota, and the names in the API server's certificate. The steps begin after the step with the ID last. The result is the ID
// of the last step added.
func (b *Builder) reconfigure(last string) string {
	for _, h := range b.controlPlanes() {
		last = b.steps.Add(phase.Policy, h.Name, "etcd-timers", etcd.SetFlags(b.api, h, b.cluster.EtcdFlags()), b.joined(h), last)
		b.steps.Last().Exclusive = true // The step restarts etcd, and the API can be down meanwhile.
		if len(b.in.Inventory.Cluster.ExternalNames) > 0 {
			names := certs.AddNames(b.cluster, b.node(h), b.in.Inventory.Cluster.ExternalNames)
			last = b.steps.Add(phase.Policy, h.Name, "api-names", names, last)
		}
	}
	return last
}

// leader adds the step that moves etcd's leadership to Decisions.Leader, the control plane with the shortest round trips to
// the others. The step waits for the step with the ID after. A cluster with one member needs no such step.
func (b *Builder) leader(after string) {
	planes := b.controlPlanes()
	if len(planes) < 2 {
		return
	}
	needs := []string{after}
	for _, h := range planes {
		needs = append(needs, b.joined(h))
	}
	b.steps.Add(phase.Policy, planes[0].Name, "etcd-leader", etcd.MoveLeader(b.api, b.in.Decisions.Leader, b.in.Warn), needs...)
}
