package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// BackupDir holds etcd snapshots on control planes. Only root can read it.
const BackupDir = journal.Dir + "/etcd"

// etcdBackup is the step that saves a snapshot of etcd on one control plane, before the upgrade changes the cluster.
type etcdBackup struct {
	api     *kube.Client
	cluster kubeadm.Cluster
	node    *inventory.Host
}

// snapshotFile returns the path of the snapshot from before the upgrade to a version.
func snapshotFile(tag string) string { return path.Join(BackupDir, "before-"+tag+".db") }

func (e *etcdBackup) file() string { return snapshotFile(e.cluster.Version.Tag()) }

// String is the title of the step.
func (e *etcdBackup) String() string { return "etcd snapshot" }

// Observe reports a change if the host needs a snapshot. A host whose control plane is already upgraded needs none.
//
// Until the upgrade of the first control plane begins, each run saves a new snapshot, because an earlier attempt may be
// months old. Afterwards an existing snapshot is kept, because that snapshot is the last one of the old version.
func (e *etcdBackup) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	upgraded, err := e.hasTargetVersion(ctx, h)
	if err != nil || upgraded {
		return nil, err
	}
	begun, err := e.upgradeHasBegun(ctx)
	if err != nil {
		return nil, err
	}
	_, err = h.Stat(ctx, e.file())
	missing := errors.Is(err, fs.ErrNotExist)
	if begun && !missing { // Keep the existing snapshot, or report why Stat has failed.
		return nil, err
	}
	return []phase.Change{{What: e.String(), To: e.file()}}, nil
}

// hasTargetVersion reports whether the manifests of a control plane are upgraded.
func (e *etcdBackup) hasTargetVersion(ctx context.Context, h host.Host) (bool, error) {
	p := planeUpgrade{cluster: e.cluster}
	version, err := p.manifestVersion(ctx, h)
	return version == p.target(), err
}

// upgradeHasBegun reports whether kubeadm has upgraded the first control plane, or is upgrading it. kubeadm keeps running
// when kubeinit is interrupted, and restarts etcd meanwhile.
func (e *etcdBackup) upgradeHasBegun(ctx context.Context) (bool, error) {
	first := e.api.Hosts()[0]
	upgraded, err := e.hasTargetVersion(ctx, first)
	if err != nil {
		return false, err
	}
	kubeadmRunning, err := kube.UnitActive(ctx, first, kubeadmUnit)
	if err != nil {
		return false, err
	}
	return upgraded || kubeadmRunning, nil
}

// keepScript moves a snapshot into place after checking it: its pages, multiples of 512 bytes,
// are followed by their SHA-256 (etcd's server/etcdserver/api/v3rpc, Snapshot). It then
// removes the snapshots of earlier upgrades.
const keepScript = `set -eu
from=$1 to=$2 dir=${2%/*}
umask 077
trap 'rm -f "$from" "$from.part" "$to.part"' EXIT
trap 'exit 1' HUP INT TERM
size=$(stat -c %s "$from")
[ "$((size % 512))" -eq 32 ] || { echo "$from has no digest at its end" >&2; exit 1; }
is=$(head -c "$((size - 32))" "$from" | sha256sum)
shall=$(tail -c 32 "$from" | od -An -v -tx1 | tr -d ' \n')
[ "${is%% *}" = "$shall" ] || { echo "$from is not as etcd wrote it" >&2; exit 1; }
mkdir -p "$dir"
cp "$from" "$to.part"
sync "$to.part"
mv -f "$to.part" "$to"
for f in "$dir"/before-*.db; do [ "$f" = "$to" ] || rm -f "$f"; done
`

// Apply has the host's own etcd member write a snapshot, and moves the snapshot to BackupDir.
func (e *etcdBackup) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	// etcd runs in a pod, and writes the snapshot into its own data directory. keepScript takes the file from there.
	file := path.Join(kube.EtcdData, "kubeinit-before.db")
	if err := etcd.Save(ctx, e.api, h, file); err != nil {
		cleanupCtx := context.WithoutCancel(ctx)
		return errors.Join(fmt.Errorf("snapshot: %w", err), h.Remove(cleanupCtx, file), h.Remove(cleanupCtx, file+".part"))
	}
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", keepScript, "kubeinit-backup", file, e.file()}, Output: log})
	return err
}

// Verify looks for the file.
func (e *etcdBackup) Verify(ctx context.Context, h host.Host) error {
	_, err := h.Stat(ctx, e.file())
	return err
}

// Undo does nothing: the snapshot is removed with kubeinit's directory.
func (*etcdBackup) Undo(context.Context, host.Host) error { return nil }
