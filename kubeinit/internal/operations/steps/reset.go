package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// A host is reset in two cases: member.reset clears an unfinished kubeadm run before another attempt, and member.Undo takes
// the host out of the cluster. Both take two precautions before they delete anything. They unmount the pods' volumes, whose
// data would otherwise be deleted too. They also remove a control plane from etcd, which could otherwise lose its quorum.

// What kubeadm reset deletes, beside the manifests and certificates.
const (
	kubeletFiles = "/var/lib/kubelet/*"
	etcdFiles    = kube.EtcdData + "/*"
)

// resetCommand returns the command line of kubeadm reset. On a worker, it skips the phase remove-etcd-member. That phase would
// empty /var/lib/etcd, which on a worker belongs to another program (kubeadm 1.34, phases/reset/removeetcdmember.go).
func resetCommand(controlPlane bool) []string {
	if controlPlane {
		return []string{"kubeadm", "reset", "--force"}
	}
	return []string{"kubeadm", "reset", "--force", "--skip-phases=remove-etcd-member"}
}

// reset removes what an unfinished kubeadm run left, so that it can run again.
func (m *member) reset(ctx context.Context, h host.Host, intent *journal.Intent, log func(string)) error {
	if err := releaseVolumes(ctx, h, kubeletFiles, etcdFiles, kube.Dir+"/manifests/*", kube.Dir+"/pki/*"); err != nil {
		return err
	}
	if err := m.leaveEtcd(ctx, h); err != nil {
		return err
	}
	if err := m.deleteNode(ctx); err != nil { // kubeadm join refuses the name of a Ready Node
		return err
	}
	_, err := h.Run(ctx, host.Command{Args: resetCommand(m.node.ControlPlane), Output: log})
	return errors.Join(err, intent.RestoreDeleted(ctx, log))
}

// leaveEtcd removes a control plane from etcd before its data is deleted. If kubeadm reset cannot remove the member, it only
// warns, and deletes the data anyway (kubeadm 1.34, phases/reset/removeetcdmember.go). A cluster of two would lose its quorum.
// leaveEtcd then deletes admin.conf, without which kubeadm reset does not try to remove the member again.
func (m *member) leaveEtcd(ctx context.Context, h host.Host) error {
	if !m.node.ControlPlane {
		return nil
	}
	if err := etcd.RemoveMember(ctx, m.api, m.node.Name, m.node.Address); errors.Is(err, kube.ErrNoCluster) {
		return nil // kubeadm may still find members that the inventory lacks
	} else if err != nil {
		return cli.Hint(fmt.Errorf("%w; %s keeps its data", err, m.node.Name),
			"repeat the command when kubeinit status shows a healthy etcd; after a loss of quorum: kubeinit backup, then restore --dead")
	}
	return h.Remove(ctx, kube.AdminConf)
}

// deleteNode deletes the host's Node object through another control plane. If there is no such control plane, it does nothing.
func (m *member) deleteNode(ctx context.Context) error {
	_, err := m.api.Without(m.node.Name).Kubectl(ctx, "delete", "node", m.node.Name, "--ignore-not-found")
	if err != nil && !errors.Is(err, kube.ErrNoCluster) {
		return fmt.Errorf("remove node %s: %w", m.node.Name, err)
	}
	return nil
}

// unmountScript unmounts its arguments. It detaches a busy mount lazily, which also takes its files out of the directory.
// The script never fails: releaseVolumes checks afterwards whether a mount is left.
const unmountScript = `for m; do umount -- "$m" 2>/dev/null || umount -l -- "$m"; done; true`

// releaseVolumes stops the kubelet and unmounts the volumes of its pods, so that the paths can be deleted. It fails if a
// mount is left under the paths. A mount outside /var/lib/kubelet is not a pod's volume, and causes that failure before
// the kubelet is stopped.
func releaseVolumes(ctx context.Context, h host.Host, paths ...string) error {
	others := slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return strings.HasPrefix(p, "/var/lib/kubelet/") })
	if err := journal.CheckUnmounted(ctx, h, others...); err != nil {
		return err
	}
	// A kubelet with a configuration would mount the volumes again. Without a configuration, it mounts nothing.
	if _, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", "[ ! -e /var/lib/kubelet/config.yaml ] || ! systemctl cat kubelet.service >/dev/null 2>&1 || systemctl stop kubelet.service"}}); err != nil {
		return err
	}
	volumes, err := journal.Mounts(ctx, h, kubeletFiles)
	if err != nil || len(volumes) == 0 {
		return err
	}
	for batch := range slices.Chunk(volumes, 100) { // The length of a command line is limited.
		if _, err := h.Run(ctx, host.Command{Args: append([]string{"sh", "-c", unmountScript, "kubeinit-unmount"}, batch...)}); err != nil {
			return err
		}
	}
	return journal.CheckUnmounted(ctx, h, kubeletFiles)
}

// Undo removes the node from the cluster and resets the host, by running the script that recordCleanup has stored in the
// journal. A transaction that only repaired a node has nothing to roll back.
func (m *member) Undo(ctx context.Context, h host.Host) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	tx, err := intent.Transaction()
	if err != nil || !ownership.RanKubeadm(tx) {
		return err
	}
	if err := errors.Join(host.StopUnit(ctx, h, unitOf("init")), host.StopUnit(ctx, h, unitOf("join"))); err != nil {
		return err
	}
	if err := releaseVolumes(ctx, h, tx.Deletes()...); err != nil {
		return err
	}
	if err := m.leaveEtcd(ctx, h); err != nil {
		return err
	}
	if err := withResetNetwork(ctx, h, intent.Warn, intent.Restore); err != nil {
		return err
	}
	return m.deleteNode(ctx)
}

// The CNI configuration that withResetNetwork provides. Its name sorts last on purpose:
// containerd uses the first file of the directory, so the configuration of another pod network has priority.
const (
	resetConflistFile = containerd.CNIConfigs + "/zz-kubeinit-reset.conflist"
	resetConflist     = `{"cniVersion": "0.3.1", "name": "kubeinit-reset", "plugins": [{"type": "loopback"}]}` + "\n"
)

// withResetNetwork calls reset, and provides a minimal CNI configuration for that time.
//
// The pod network is rolled back before kubeadm, so its configuration is already gone. Without a configuration, containerd
// refuses to remove a pod's sandbox (containerd 2.3, internal/cri/server/sandbox_stop.go), and kubeadm reset only warns
// (kubeadm 1.37, phases/reset/cleanupnode.go). The minimal configuration suffices, because cleanScript removes the pods'
// links and addresses.
func withResetNetwork(ctx context.Context, h host.Host, warn func(string), reset func(context.Context) error) error {
	if _, err := h.Stat(ctx, containerd.CNIConfigs); errors.Is(err, fs.ErrNotExist) { // no pod has had a network
		return reset(ctx)
	} else if err != nil {
		return err
	}
	_, err := h.Stat(ctx, resetConflistFile)
	if errors.Is(err, fs.ErrNotExist) {
		err = h.WriteFile(ctx, resetConflistFile, []byte(resetConflist), 0o644)
	}
	if errors.Is(err, host.ErrLost) { // the executor repeats the rollback
		return err
	}
	// The reset goes on without the file, because on a full disk only the reset frees space.
	if err != nil && warn != nil {
		warn(fmt.Sprintf("the sandboxes of pods may stay in containerd: %v", err))
	}
	return errors.Join(reset(ctx), removeResetNetwork(context.WithoutCancel(ctx), h))
}

// removeResetNetwork removes resetConflistFile if kubeinit wrote the file.
func removeResetNetwork(ctx context.Context, h host.Host) error {
	found, err := h.ReadFile(ctx, resetConflistFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if string(found) != resetConflist {
		return nil
	}
	return h.Remove(ctx, resetConflistFile)
}

// recordCleanup stores the rollback script in the journal. The script removes what kubeadm, the kubelet, pods and kube-proxy
// add to the host's current state. The directories that the script empties must therefore be empty now, or the journal must
// have copies of their files. Only the first attempt checks that: after an interruption, the files are kubeadm's own.
func (m *member) recordCleanup(ctx context.Context, h host.Host, intent *journal.Intent, s ownership.State) error {
	firstAttempt := s.Interrupted == ""
	seen, err := observeHost(ctx, h, func(file string) bool { return firstAttempt && m.resetDeletes(file) })
	if err == nil && firstAttempt {
		err = keepOtherFiles(ctx, h, intent)
	}
	if err != nil {
		return err
	}
	return intent.Keep(ctx, journal.Before{
		Type: journal.TypeCommand, Name: m.String(),
		Commands: [][]string{{"sh", "-c", cleanScript(seen, m.node.ControlPlane)}},
	})
}

// ResetSteps returns the steps with which hosts leave a cluster whose decisions are unknown. The steps are only for
// phase.Executor.Undo and PlanUndo. They remove Node objects and etcd members through the control planes in hosts. If the
// whole cluster is reset, hosts is nil, and the steps need no API.
func ResetSteps(inv *inventory.Inventory, hosts map[string]host.Host) []phase.Step {
	a := kube.NewClient(inv, hosts, "")
	var out []phase.Step
	// Each host gets the steps of all three roles, because its role may have changed since it joined.
	for _, h := range inv.Hosts {
		for _, p := range []phase.Name{phase.Init, phase.JoinCP, phase.Join} {
			out = append(out, phase.Step{
				ID: fmt.Sprintf("%s/%s/kubeadm", p, h.Name), Phase: p, Host: h.Name,
				Action: &member{api: a, node: kubeadm.Node{Name: h.Name, Address: h.NodeIP, ControlPlane: p != phase.Join}, first: p == phase.Init},
			})
		}
	}
	return out
}
