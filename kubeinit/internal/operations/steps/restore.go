package steps

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// RestoringFile exists on the first control plane while a Restore is unfinished. It holds the digest of the etcd snapshot.
const RestoringFile = journal.Dir + "/restoring"

// Restore returns the steps that rebuild the first control plane from a backup, when no control
// plane is left, and reconnect the workers. The steps of All then add the other control planes.
//
// The steps prepare the hosts, and run kubeadm init on top of the backup's certificates and etcd data. They then delete the
// Nodes of the lost control planes, and restart the workers' kubelets. etcd must have its data before an API server starts,
// because a kubelet that reached an empty cluster would stop all its pods.
func Restore(in Input, from *backup.Backup) ([]phase.Step, error) {
	b, err := NewBuilder(in)
	if err != nil {
		return nil, err
	}
	b.backup = from
	b.steps = mesh.Steps(in.Inventory, in.Hosts, in.Mesh)
	for _, h := range in.Inventory.Hosts {
		if !in.Skipped[h.Name] {
			b.prepare(&h)
			b.proxy(&h)
		}
	}
	first := b.controlPlanes()[0]
	marker := action.File{Path: RestoringFile, Content: []byte(from.Snapshot.SHA256)}
	b.steps.Add(phase.Decide, first.Name, "restoring", marker, hostPrepared(first.Name)...)
	b.decide()
	b.initialise()
	deleteNodes := restoreAction{"Nodes of the lost control planes", "deleted", b.deleteLost}
	lost := b.steps.Add(phase.Restore, first.Name, "lost-nodes", deleteNodes, b.joined(first))
	for _, h := range in.Inventory.Nodes() {
		if !h.Is(inventory.ControlPlane) && !in.Skipped[h.Name] {
			restart := restoreAction{"kubelet", "restarted; pods keep running", reconnect}
			b.steps.Add(phase.Restore, h.Name, "kubelet", restart, append(hostPrepared(h.Name), lost)...)
		}
	}
	// action.Absent cannot remove the marker: the marker does not exist yet when the plan is made, so the plan would lack the change.
	b.steps.Add(phase.Restore, first.Name, "end", restoreAction{"restore", "finished", func(ctx context.Context, h host.Host, _ func(string)) error {
		return h.Remove(ctx, RestoringFile)
	}}, allStepsOf(phase.Restore))
	return b.withoutSkipped(b.steps), b.Err()
}

// restoreKeys adds the step that installs the encryption keys of the backup. If the backup has no keys, the steps of All
// encrypt the Secrets afterwards, as in any running cluster.
func (b *Builder) restoreKeys() {
	if keys := b.backup.Files[encryption.File]; keys != nil {
		first := b.controlPlanes()[0].Name
		b.steps.Add(phase.Decide, first, "encryption", action.File{Path: encryption.File, Content: keys, Secret: true}, hostPrepared(first)...)
		b.cluster.Encryption = encryption.File
	}
}

// restoreOptions make kubeadm init accept etcd's data, and leave the add-ons as the backup has them.
var restoreOptions = []string{"--skip-token-print", "--ignore-preflight-errors=DirAvailable--var-lib-etcd", "--skip-phases=addon"}

// seed puts the backup's PKI and etcd data on an empty host; kubeadm init keeps both. config is
// kubeadm's configuration file.
func (m *member) seed(ctx context.Context, h host.Host, config string, log func(string)) error {
	// This phase pulls the missing images, and checks that etcd's directory is empty.
	if _, err := h.Run(ctx, host.Command{Args: []string{"kubeadm", "init", "phase", "preflight", "--config", config}, Output: log}); err != nil {
		return err
	}
	out, err := h.Run(ctx, host.Command{Args: []string{"kubeadm", "config", "images", "list", "--config", config}})
	if err != nil {
		return err
	}
	images := strings.Fields(out.Stdout)
	at := slices.IndexFunc(images, func(image string) bool { return strings.Contains(image, "/etcd:") })
	if at < 0 {
		return errors.New("kubeadm config images list names no image of etcd")
	}
	for _, file := range backup.PKI {
		mode := fs.FileMode(0o644) // the API proxy reads the CA as an ordinary user
		if strings.HasSuffix(file, ".key") {
			mode = 0o600
		}
		if err := h.WriteFile(ctx, file, m.backup.Files[file], mode); err != nil {
			return err
		}
	}
	return etcd.Seed(ctx, h, m.backup.Snapshot, etcd.PeerURL(m.node.Address), images[at], log)
}

// deleteLost deletes the Nodes and pods of all control planes except h from the restored cluster. They would keep those
// hosts from joining again: kubeadm join refuses the name of a Node that is Ready, and finds etcd's members by their pods.
func (b *Builder) deleteLost(ctx context.Context, h host.Host, log func(string)) error {
	out, err := b.api.Kubectl(ctx, "get", "nodes", "-l", kubeadm.ControlPlaneTaint, "-o", "jsonpath={.items[*].metadata.name}")
	if err != nil {
		return err
	}
	names := slices.Concat(strings.Fields(out), b.backup.Decisions.ControlPlanes) // a role label may have been removed
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if name == h.Name() {
			continue
		}
		if _, err := b.api.Kubectl(ctx, "delete", "node", name, "--ignore-not-found"); err != nil {
			return err
		}
		if _, err := b.api.Kubectl(ctx, "-n", "kube-system", "delete", "pods", "--field-selector", "spec.nodeName="+name, "--force", "--wait=false"); err != nil {
			return err
		}
		log("deleted the Node of the lost control plane " + name)
	}
	return nil
}

// reconnect restarts the kubelet of a host that has joined. The backup may lack the host's Node, and a kubelet registers
// only when it starts.
func reconnect(ctx context.Context, h host.Host, log func(string)) error {
	if _, err := h.Stat(ctx, ownership.KubeletConf); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return kube.RestartKubelet(ctx, h, log)
}

// restoreAction is an action that always reports a change, and so runs in every attempt of a restore. do must be idempotent.
type restoreAction struct {
	what, to string // the fields of the phase.Change
	do       func(context.Context, host.Host, func(string)) error
}

// String names what changes.
func (a restoreAction) String() string { return a.what }

// Observe always reports the change.
func (a restoreAction) Observe(context.Context, host.Host) ([]phase.Change, error) {
	return []phase.Change{{What: a.what, To: a.to}}, nil
}

// Apply runs the command.
func (a restoreAction) Apply(ctx context.Context, h host.Host, log func(string)) error {
	return a.do(ctx, h, log)
}

// Verify does nothing: the steps of All verify the cluster.
func (restoreAction) Verify(context.Context, host.Host) error { return nil }

// Undo does nothing.
func (restoreAction) Undo(context.Context, host.Host) error { return nil }
