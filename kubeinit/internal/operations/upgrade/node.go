package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Drain says how pods leave a node.
type Drain struct {
	// Timeout is how long the eviction may take, including the time for which a PodDisruptionBudget blocks it.
	Timeout time.Duration
	// Lose also evicts pods without a controller, which are not recreated.
	Lose bool
}

// nodeUpgrade has what the actions that upgrade one node share. builder.upgradeNode runs these actions in this order:
//
//  1. drainNode cordons the node and evicts its pods.
//  2. nodeConfig has kubeadm write the kubelet's configuration, only on a worker.
//  3. kubeletRestart starts the new kubelet, which other steps have installed meanwhile.
//  4. uncordonNode lets pods return.
//
// The first three actions have work until the Node object reports a kubelet with the target version.
type nodeUpgrade struct {
	api           *kube.Client
	cluster       kubeadm.Cluster
	name, version string // the name of the node, and the target version, such as v1.34.4
	wantReady     bool   // the node must become Ready; false if kubeinit installs no pod network
	controlPlane  bool
}

// cordonAnnotation marks a node that an upgrade has cordoned. The upgrade uncordons only nodes with this annotation, so
// a node that an administrator has cordoned stays cordoned.
const cordonAnnotation = "kubeinit/upgrading"

func cordonedByUpgrade(s *kubeobj.Node) bool { return s.Metadata.Annotations[cordonAnnotation] != "" }

// read fetches the Node object from the API.
func (n *nodeUpgrade) read(ctx context.Context) (*kubeobj.Node, error) {
	text, err := n.api.Kubectl(ctx, "get", "node", n.name, "-o", "json")
	if err != nil {
		return nil, err
	}
	s := new(kubeobj.Node)
	if err := json.Unmarshal([]byte(text), s); err != nil {
		return nil, fmt.Errorf("node %s: %w", n.name, err)
	}
	return s, nil
}

// kubeletIsOld reports whether the running kubelet is not at the target version.
func (n *nodeUpgrade) kubeletIsOld(s *kubeobj.Node) bool {
	return s.Status.NodeInfo.KubeletVersion != n.version
}

// ifKubeletIsOld returns the change c until the node reports a kubelet with the target version.
func (n *nodeUpgrade) ifKubeletIsOld(ctx context.Context, c phase.Change) ([]phase.Change, error) {
	s, err := n.read(ctx)
	if err != nil || !n.kubeletIsOld(s) {
		return nil, err
	}
	return []phase.Change{c}, nil
}

// setSchedulable cordons or uncordons the node, and updates cordonAnnotation in the same
// write.
func (n *nodeUpgrade) setSchedulable(ctx context.Context, schedulable bool) error {
	mark := any(n.version)
	if schedulable {
		mark = nil // In a merge patch, null deletes the annotation.
	}
	_, err := n.api.Kubectl(ctx, "patch", "node", n.name, "--type", "merge", "-p", string(kube.JSON(map[string]any{
		"metadata": map[string]any{"annotations": map[string]any{cordonAnnotation: mark}},
		"spec":     map[string]any{"unschedulable": !schedulable},
	})))
	return err
}

// drainNode evicts the pods of a node, except those of DaemonSets.
type drainNode struct {
	*nodeUpgrade
	Drain
}

// String names the command.
func (d *drainNode) String() string { return "drain node " + d.name }

// args returns the arguments of kubectl drain, followed by more.
func (d *drainNode) args(more ...string) []string {
	args := []string{"drain", d.name, "--ignore-daemonsets", "--delete-emptydir-data"}
	if d.Lose {
		args = append(args, "--force")
	}
	return append(args, more...)
}

// Observe reports a change while the kubelet has an old version. Observe then also does a dry run of the drain, to find
// pods that would block it before anything is upgraded.
func (d *drainNode) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	changes, err := d.ifKubeletIsOld(ctx, phase.Change{What: d.String(), To: "its pods are evicted"})
	if err != nil || len(changes) == 0 {
		return nil, err
	}
	_, err = d.api.Kubectl(ctx, d.args("--dry-run=client")...)
	return changes, d.explain(err)
}

// explain adds a hint for pods that cannot be evicted.
func (d *drainNode) explain(err error) error {
	exit, ran := errors.AsType[*host.ExitError](err)
	if !ran {
		return err
	}
	output := strings.Join(exit.Tail, "\n")
	switch {
	case strings.Contains(output, "declare no controller"):
		err = cli.Hint(err, "delete these pods, or kubeinit upgrade --lose-pods: no controller recreates them")
	case strings.Contains(output, "disruption budget") || strings.Contains(output, "timeout reached"):
		err = cli.Hint(err, "kubectl get poddisruptionbudgets -A shows what blocks the eviction; add replicas, or raise --drain-timeout")
	}
	return err
}

// Apply cordons the node once the control plane is healthy, and waits until its pods are
// evicted.
func (d *drainNode) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	if err := kube.Poll(ctx, kube.ReadyTimeout, func() error { return d.api.CheckEtcd(ctx) }); err != nil {
		return err
	}
	// Services must stop sending requests to the evicted pods, which takes a working controller manager.
	if err := waitEndpointController(ctx, d.api); err != nil {
		return err
	}
	s, err := d.read(ctx)
	if err != nil {
		return err
	}
	if !s.Spec.Unschedulable { // A node that an administrator has cordoned gets no cordonAnnotation.
		if err := d.setSchedulable(ctx, false); err != nil {
			return err
		}
	}
	_, err = d.api.Run(ctx, func() host.Command {
		c := kube.Kubectl(d.args("--timeout", d.Timeout.String())...)
		c.Output = log
		return c
	})
	return d.explain(err)
}

// Verify does nothing: kubectl drain has waited.
func (*drainNode) Verify(context.Context, host.Host) error { return nil }

// Undo uncordons the node; pods that were not evicted stay.
func (d *drainNode) Undo(ctx context.Context, _ host.Host) error {
	s, err := d.read(ctx)
	if err != nil || !cordonedByUpgrade(s) {
		return err
	}
	return d.setSchedulable(ctx, true)
}

// uncordonNode makes a node schedulable again.
type uncordonNode struct{ *nodeUpgrade }

// String is the title of the step.
func (u *uncordonNode) String() string { return "node " + u.name + " is uncordoned" }

// Observe reports a change if the upgrade has cordoned the node, or is going to cordon it.
func (u *uncordonNode) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	s, err := u.read(ctx)
	if err != nil {
		return nil, err
	}
	willBeCordoned := !s.Spec.Unschedulable && u.kubeletIsOld(s)
	if !cordonedByUpgrade(s) && !willBeCordoned {
		return nil, nil
	}
	return []phase.Change{{What: u.String()}}, nil
}

// Apply uncordons the node.
func (u *uncordonNode) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	return u.setSchedulable(ctx, true)
}

// Verify checks that cordonAnnotation is gone from the node.
func (u *uncordonNode) Verify(ctx context.Context, _ host.Host) error {
	s, err := u.read(ctx)
	if err == nil && cordonedByUpgrade(s) {
		err = fmt.Errorf("node %s is still cordoned", u.name)
	}
	return err
}

// Undo does nothing.
func (*uncordonNode) Undo(context.Context, host.Host) error { return nil }

// nodeConfig has kubeadm write the configuration of a worker's new kubelet, before that kubelet starts.
type nodeConfig struct{ *nodeUpgrade }

// String names the command.
func (*nodeConfig) String() string { return "kubeadm upgrade node" }

// Observe checks whether the kubelet is yet to be replaced.
func (c *nodeConfig) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	return c.ifKubeletIsOld(ctx, phase.Change{What: "kubelet configuration of " + c.name, To: c.version})
}

// Apply runs kubeadm.
func (c *nodeConfig) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	return kubeadmUpgrade(ctx, h, c.cluster, log, "node")
}

// Verify does nothing: the kubelet's restart verifies the result.
func (*nodeConfig) Verify(context.Context, host.Host) error { return nil }

// Undo does nothing.
func (*nodeConfig) Undo(context.Context, host.Host) error { return nil }

// kubeletRestart starts the new kubelet. Containers keep running, except those of static pods.
type kubeletRestart struct{ *nodeUpgrade }

// String is the title of the step.
func (k *kubeletRestart) String() string { return "kubelet of " + k.name }

// Observe reads the running kubelet's version.
func (k *kubeletRestart) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	s, err := k.read(ctx)
	if err != nil || !k.kubeletIsOld(s) {
		return nil, err
	}
	return []phase.Change{{What: k.String(), From: s.Status.NodeInfo.KubeletVersion, To: k.version}}, nil
}

// Apply restarts the kubelet, and waits until the API reports the new version. On a control plane, Apply also waits
// for the static pods.
func (k *kubeletRestart) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	for _, args := range [][]string{{"systemctl", "daemon-reload"}, {"systemctl", "restart", "kubelet.service"}} {
		if _, err := h.Run(ctx, host.Command{Args: args, Output: log}); err != nil {
			return err
		}
	}
	return kube.Poll(ctx, kube.ReadyTimeout, func() error {
		if err := k.Verify(ctx, h); err != nil || !k.controlPlane {
			return err
		}
		return staticPodsReady(ctx, k.api, k.name)
	})
}

// Verify checks that the new kubelet runs and the node is ready.
func (k *kubeletRestart) Verify(ctx context.Context, _ host.Host) error {
	s, err := k.read(ctx)
	if err != nil {
		return err
	}
	fix := "on " + k.name + ": journalctl -u kubelet"
	if k.kubeletIsOld(s) {
		return cli.Hint(fmt.Errorf("node %s runs kubelet %s, want %s", k.name, s.Status.NodeInfo.KubeletVersion, k.version), fix)
	}
	if k.wantReady && !s.Status.Conditions.Ready() {
		return cli.Hint(fmt.Errorf("node %s is not ready", k.name), fix)
	}
	return nil
}

// Undo does nothing: Kubernetes does not support downgrades.
func (*kubeletRestart) Undo(context.Context, host.Host) error { return nil }
