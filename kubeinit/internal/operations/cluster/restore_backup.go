package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/agekey"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// FromBackup restores a backup. If control planes of the cluster are left, FromBackup replaces their etcd data. Otherwise it
// rebuilds the cluster on new control planes. identity is the key file; empty means the default.
func (r *Restore) FromBackup(ctx context.Context, c Console, identity string) error {
	var from *backup.Backup
	o := r.sessionConfig()
	o.check = func(inv *inventory.Inventory) (err error) {
		if err := errors.Join(r.checkDead(inv), r.Selection.check(inv)); err != nil {
			return err
		}
		if from, err = openBackup(c.Env, r.From, identity, inv); err != nil {
			return err
		}
		return keepPodSupernet(r.File, inv, from.Decisions.PodSupernet)
	}
	o.selectHosts = r.selectHosts
	return o.withSession(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		inPlace, err := chooseRestoreMode(ctx, s, from)
		if err != nil {
			return err
		}
		s.warn(fmt.Sprintf("the backup is of %s; API changes made since then are lost", from.Time.Format(time.RFC3339)))
		contents, err := from.Contents()
		if err != nil {
			return fmt.Errorf("%s: %w", r.From, err)
		}
		contents.Version = cmp.Or(contents.Version, from.Decisions.Versions.Kubernetes)
		if err := r.compareWithPresent(ctx, s, contents, inPlace); err != nil {
			return err
		}
		if inPlace {
			return r.replaceData(ctx, s, etcd.Restore{Snapshot: from.Snapshot, Keys: from.Files[encryption.File]})
		}
		if len(r.Dead) > 0 {
			return cli.Usage(cli.Hint(errors.New("--dead needs a control plane that is left"), "delete the lost control planes from the inventory instead"))
		}
		// A rebuild runs the steps of apply, and skips the hosts that do not answer.
		s.restoring = true
		s.skipped = map[string]bool{}
		s.ignored = r.Selection.Ignore
		for _, h := range s.inv.Hosts {
			if s.hosts[h.Name] == nil { // selectHosts has warned that the host is unreachable
				s.skipped[h.Name] = true
			}
		}
		// The first run rebuilds one control plane from the backup. The second run is a plain apply, which adds the other hosts.
		apply := Apply{Options: r.Options}
		if err := apply.converge(ctx, s, buildOptions{restore: from}); err != nil {
			return err
		}
		s.watch = newStopwatch() // the second run has its own report
		if err := apply.converge(ctx, s, buildOptions{}); err != nil {
			return cli.Hint(err, "the data is restored; finish with kubeinit apply -f "+r.File)
		}
		s.finishWithBackup(ctx) // The rebuild may have used up the recovery secret of the restored backup.
		return nil
	})
}

// openBackup decrypts and reads a backup. It refuses a backup that does not fit the inventory.
func openBackup(env []string, file, identity string, inv *inventory.Inventory) (*backup.Backup, error) {
	identity, err := identityFile(env, identity)
	if err != nil {
		return nil, err
	}
	const otherKey = "name the key that the backup was encrypted to with --identity"
	keys, err := agekey.Read(identity)
	if err != nil {
		return nil, cli.Hint(err, otherKey)
	}
	from, err := backup.Open(file, keys...)
	if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
		return nil, cli.Hint(fmt.Errorf("%s cannot be decrypted with %s", file, identity), otherKey)
	}
	switch {
	case err != nil:
		return nil, cli.Hint(fmt.Errorf("%s: %w", file, err), "use a file written by kubeinit backup; kubeinit etcd restore takes a plain etcd snapshot")
	case from.Cluster != inv.Cluster.Name:
		return nil, cli.Hint(fmt.Errorf("%s is a backup of the cluster %s, not of %s", file, from.Cluster, inv.Cluster.Name), "use the inventory of "+from.Cluster)
	}
	return from, nil
}

// chooseRestoreMode inspects the nodes to decide how a backup is restored:
//
//   - If an installed control plane is left, inPlace is true, and only the etcd data is replaced.
//   - If a control plane has an interrupted rebuild, the rebuild continues there. chooseRestoreMode makes that host the
//     first control plane in from.Decisions.
//   - Otherwise a new rebuild installs the first control plane from the backup.
//
// chooseRestoreMode refuses a node with another CA than the backup's, and a half-finished rebuild from another backup.
// It also refuses a new rebuild while a worker still reaches an API server.
func chooseRestoreMode(ctx context.Context, s *session, from *backup.Backup) (inPlace bool, err error) {
	cas := ownership.Hashes(from.Files[ownership.CAFile])
	var worker host.Host // any worker that has joined the cluster
	resumes := false     // an interrupted rebuild has already written Kubernetes files
	for _, node := range s.inv.Nodes() {
		h := s.hosts[node.Name]
		if h == nil {
			continue
		}
		state, err := ownership.Read(ctx, h)
		if err != nil {
			return false, err
		}
		if len(state.CAs) > 0 && !ownership.SameCA(state.CAs, cas) {
			return false, cli.Faults(cli.Hint(fmt.Errorf("%s belongs to a cluster with another CA than the backup's", node.Name),
				fmt.Sprintf("use a backup of that cluster; or, only if it is no longer needed: kubeinit reset -f %s %s", s.file, node.Name)))
		}
		if !node.Is(inventory.ControlPlane) {
			if state.Has(ownership.KubeletConf) {
				worker = h
			}
			continue
		}
		// RestoringFile marks an unfinished rebuild, and holds the digest of the snapshot that was being restored.
		digest, err := h.ReadFile(ctx, steps.RestoringFile)
		unfinished := err == nil
		hasClusterFiles := len(state.Files) > 0
		switch {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return false, err
		// The interrupted rebuild used the same snapshot, or has written nothing that conflicts with this snapshot.
		case unfinished && (string(digest) == from.Snapshot.SHA256 || !hasClusterFiles):
			from.Decisions.First = node.Name
			resumes = hasClusterFiles
			// Without a kubelet.conf, etcd never ran. The host then has nothing that the backup lacks, and may be reset.
			if resumes && !state.Has(ownership.KubeletConf) {
				s.consent = Consent{Reset: append(s.consent.Reset, node.Name), NoBackup: true}
			}
		case unfinished:
			return false, cli.Hint(fmt.Errorf("%s has an unfinished restore of another backup", node.Name),
				fmt.Sprintf("finish it with that backup; or kubeinit reset -f %s %s", s.file, node.Name))
		case hasClusterFiles:
			inPlace = true
		}
	}
	if inPlace || resumes || worker == nil {
		return inPlace, nil
	}
	// No old control plane may still run: two control planes with one CA and different data would compete for the workers.
	probe := host.Command{Args: []string{"kubectl", "--kubeconfig", ownership.KubeletConf, "--request-timeout", "5s", "get", "--raw", "/readyz"}}
	if _, err := worker.Run(ctx, probe); err == nil {
		return false, cli.Faults(cli.Hint(fmt.Errorf("%s still reaches an API server of this cluster, on a host that is not a control plane in %s", worker.Name(), s.file),
			"add that host to the inventory, or switch it off for good"))
	}
	return false, nil
}

// checkNotRestoring refuses to work on a cluster whose restore is unfinished.
func checkNotRestoring(ctx context.Context, s *session) error {
	for _, h := range controlPlanes(s.inv, s.hosts) {
		if _, err := h.Stat(ctx, steps.RestoringFile); err == nil {
			return cli.Hint(fmt.Errorf("a restore on %s is unfinished", h.Name()),
				fmt.Sprintf("run the same kubeinit restore again; to give it up: kubeinit reset -f %s %s", s.file, h.Name()))
		}
	}
	return nil
}
