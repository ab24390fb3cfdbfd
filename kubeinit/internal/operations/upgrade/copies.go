package upgrade

import (
	"context"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// kubeadmTemp is where each kubeadm upgrade leaves a copy of etcd's data directory.
const kubeadmTemp = kube.Dir + "/tmp"

// DeleteCopies deletes the copies of etcd's data that the upgrade to a version, such as v1.35.1, has left on a control plane.
// The copies have Secrets that were since deleted or encrypted. The caller must have a backup of the upgraded cluster.
//
// DeleteCopies returns the copies that stay, because nothing shows that kubeinit's upgrade has made them.
func DeleteCopies(ctx context.Context, h host.Host, tag string) (others []string, _ error) {
	out, err := h.Run(ctx, host.Command{Args: deleteCopies(kubeadmTemp, snapshotFile(tag))})
	return strings.Fields(out.Stdout), err
}

// deleteCopiesScript knows the copies of our upgrade by the snapshot, which kubeinit saves just before it runs kubeadm. The
// snapshot goes last, so that an interrupted run can be repeated.
const deleteCopiesScript = `set -eu
for copy in "$1"/kubeadm-backup-etcd-*; do
	[ -e "$copy" ] || continue
	if [ -e "$2" ] && [ "$copy" -nt "$2" ]; then rm -rf --one-file-system -- "$copy"; else printf '%s\n' "$copy"; fi
done
rm -f -- "$2"`

func deleteCopies(temp, snapshot string) []string {
	return []string{"sh", "-c", deleteCopiesScript, "kubeinit-copies", temp, snapshot}
}
