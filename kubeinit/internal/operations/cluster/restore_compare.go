package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
)

// checkSnapshotCA refuses a snapshot whose CA differs from that of a control plane, because such a snapshot belongs to
// another cluster.
func (r *Restore) checkSnapshotCA(ctx context.Context, s *session, then etcd.Contents) error {
	for _, h := range controlPlanes(s.inv, s.hosts) {
		state, err := ownership.Read(ctx, h)
		if err != nil {
			return err
		}
		if len(state.CAs) > 0 && !ownership.SameCA(state.CAs, ownership.Hashes(then.CA)) {
			return cli.Faults(cli.Hint(fmt.Errorf("%s does not hold the CA of %s, so it is the snapshot of another cluster; nothing was changed", r.From, h.Name()),
				"use a snapshot of this cluster"))
		}
	}
	return nil
}

// compareWithPresent tells the user what a restore will change. It warns of each difference between the snapshot and the
// present cluster in the Kubernetes version, the nodes and the tenants (users who own a namespace). It refuses an empty
// snapshot, and a version that the hosts cannot run.
//
// inPlace says that the control planes stay installed, and only get other etcd data. Otherwise they are rebuilt.
func (r *Restore) compareWithPresent(ctx context.Context, s *session, then etcd.Contents, inPlace bool) error {
	if then.Empty {
		return cli.Faults(fmt.Errorf("%s: %w", r.From, etcd.ErrEmpty))
	}
	if err := r.compareVersions(ctx, s, then.Version, inPlace); err != nil {
		return err
	}
	warn := func(text string, names []string) {
		if len(names) > 0 {
			s.warn(text + ": " + strings.Join(names, ", "))
		}
	}
	// nodes, namespaces and tenants describe the present cluster. Without an API server, the nodes of the inventory count as
	// the present nodes.
	var nodes, namespaces []string
	plane, err := s.apiClient().FindPlane(ctx)
	if err == nil {
		var out host.Output
		out, err = plane.Run(ctx, kube.Kubectl("get", "nodes,namespaces", "-o", "name"))
		nodes, namespaces = withPrefix(strings.Fields(out.Stdout), "node/"), withPrefix(strings.Fields(out.Stdout), "namespace/")
	}
	tenants := withPrefix(namespaces, isolation.NamespacePrefix)
	tenantsThen := withPrefix(then.Namespaces, isolation.NamespacePrefix)
	if err != nil {
		for _, h := range s.inv.Nodes() {
			nodes = append(nodes, h.Name)
		}
		warn("the snapshot has nodes that the inventory does not list", except(then.Nodes, nodes))
		warn("no API server lists the present tenants; the restore gives access to the tenants of the snapshot", tenantsThen)
	} else {
		warn("the restore brings back removed nodes", except(then.Nodes, nodes))
		warn("the restore brings back removed tenants, whose kubeconfigs work again", except(tenantsThen, tenants))
		warn("the restore deletes newer tenants", except(tenants, tenantsThen))
	}
	warn("the snapshot lacks nodes, whose pods the restore stops", except(nodes, then.Nodes))
	return nil
}

// compareVersions compares then, the Kubernetes version of the snapshot, with the versions on the hosts. then is empty if
// it is unknown. compareVersions warns of each difference, and refuses what Kubernetes' version skew policy forbids:
//
//   - A restore in place keeps the API servers. They read only the data of their own or the previous minor version.
//   - A rebuild installs API servers of the snapshot's version. No worker's kubelet may be newer than those.
func (r *Restore) compareVersions(ctx context.Context, s *session, then string, inPlace bool) error {
	const (
		// These scripts print a version. The second path is where an interrupted restore has moved the manifest.
		apiServer = `sed -n 's/^ *image: *//p' ` + kube.Dir + `/manifests/kube-apiserver.yaml ` + kube.Dir + `/kubeinit-kube-apiserver.yaml 2>/dev/null; true`
		kubelet   = `[ ! -e ` + kube.KubeletConf + ` ] || kubelet --version | cut -d ' ' -f 2`
	)
	script := kubelet
	if inPlace {
		script = apiServer
	}
	var newer []string // the workers whose kubelet is newer than the snapshot
	for _, node := range s.inv.Nodes() {
		h := s.hosts[node.Name]
		// A restore in place checks the control planes, and a rebuild checks the workers.
		if h == nil || inPlace != node.Is(inventory.ControlPlane) {
			continue
		}
		out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", script, "kubeinit-version"}})
		if err != nil {
			return err
		}
		m := releasePattern.FindStringSubmatch(strings.TrimSpace(out.Stdout))
		if m == nil || m[1] == then {
			continue
		}
		text := fmt.Sprintf("%s runs Kubernetes %s, and the snapshot is of %s", node.Name, m[1], cmp.Or(then, "an unknown version"))
		// ahead is the number of minor versions by which the host is newer than the snapshot.
		switch ahead := semver.Minor(m[1]) - semver.Minor(then); {
		case then != "" && inPlace && (ahead < 0 || ahead > 1):
			return cli.Faults(cli.Hint(fmt.Errorf("%s, which it cannot read; nothing was changed", text),
				fmt.Sprintf("use another file; or reset all nodes, set version: %q in the inventory, and restore a file of kubeinit backup", then)))
		case then != "" && !inPlace && ahead > 0:
			newer = append(newer, node.Name)
		}
		s.warn(text)
	}
	if len(newer) > 0 {
		return cli.Faults(cli.Hint(fmt.Errorf("the restore would downgrade the kubelets of %s under their running pods; nothing was changed", strings.Join(newer, ", ")),
			"use a backup from after the upgrade; or give up those pods first: kubeinit reset -f "+r.File+" "+strings.Join(newer, " ")))
	}
	return nil
}

// withPrefix returns the names that have a prefix, without the prefix.
func withPrefix(names []string, prefix string) (out []string) {
	for _, name := range names {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			out = append(out, rest)
		}
	}
	return out
}

// except returns the names that others lacks.
func except(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}
