package upgrade

import (
	"context"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// kubeadmTemp is where each kubeadm upgrade leaves a copy of etcd's data directory.
const kubeadmTemp = kube.Dir + "/tmp"

// DeleteCopies deletes the copies of etcd's data that upgrades have left on a control plane: those of kubeadm, and kubeinit's
// snapshots. The copies have Secrets that were since deleted or encrypted. The caller must have a backup of the upgraded cluster.
func DeleteCopies(ctx context.Context, h host.Host) error {
	_, err := h.Run(ctx, host.Command{Args: deleteCopies(kubeadmTemp, BackupDir)})
	return err
}

func deleteCopies(temp, snapshots string) []string {
	const script = `rm -rf --one-file-system -- "$1"/kubeadm-backup-etcd-* "$2"/before-*.db`
	return []string{"sh", "-c", script, "kubeinit-copies", temp, snapshots}
}
