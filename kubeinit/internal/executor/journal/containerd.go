package journal

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Other programs, such as Docker, may have begun to use the containerd that kubeinit installed. So a rollback asks who
// uses containerd before it restores a saved state of containerd:
//   - If only the kubelet uses containerd, the rollback restores the state.
//   - If another program uses containerd, the rollback keeps containerd running, with its programs, its data and IP forwarding.
//   - If containerd has data and does not answer, the users are unknown, and the rollback keeps only the data.
//
// The rollback itself stops containerd before it deletes the data. It therefore records in the file unsharedMark that
// containerd had no other user, and relies on that file once containerd does not answer.

const (
	containerdSocket   = "/run/containerd/containerd.sock"
	containerdDatabase = "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db"
	packagedContainerd = "/usr/bin/containerd"
	// CNIConfigDir is created by containerd, which watches the directory while it runs.
	CNIConfigDir = "/etc/cni/net.d"
	// unsharedMark records that a rollback has seen containerd without other users, before the rollback stopped containerd.
	unsharedMark = host.UnitDir + "/containerd-unshared"
)

var (
	dockerPrograms = []string{"/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd"}
	// containerdFiles are the base names of containerd's unit, programs and packages.
	containerdFiles = []string{"containerd.service", "containerd", "containerd.io", "containerd-shim-runc-v2", "ctr", "runc"}
	// forwarding are the kernel parameters without which containers on a bridge lose their network.
	forwarding = []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"}
	// containerdData are the Names of the saved states that delete containerd's directories. All releases use these names.
	containerdData = []string{"contents of /var/lib/containerd", "contents of /run/containerd"}
)

// containerdUse says who uses containerd beside the kubelet. The zero value proves that the kubelet is the only user.
type containerdUse struct {
	other   string // describes another user, for example "Docker uses it"; empty if none was found
	unknown bool   // containerd has data, and cannot be queried
	queried bool   // containerd was asked for its namespaces
}

// readContainerdUse finds out who uses containerd, and changes nothing. Each client of containerd has a namespace of
// its own, and k8s.io is the kubelet's (containerd, Namespaces and Multi-Tenancy).
func readContainerdUse(ctx context.Context, h host.Host) (use containerdUse, err error) {
	// exists collects unexpected errors in the result err.
	exists := func(name string) bool {
		_, statErr := h.Stat(ctx, name)
		if !errors.Is(statErr, fs.ErrNotExist) {
			err = errors.Join(err, statErr)
		}
		return statErr == nil
	}
	if slices.ContainsFunc(dockerPrograms, exists) {
		return containerdUse{other: "Docker uses it"}, err
	}
	if exists(containerdSocket) {
		out, runErr := output(ctx, h, "ctr", "--connect-timeout", "10s", "namespaces", "list", "--quiet")
		// If ctr exits with an error, containerd does not answer, and the files decide below.
		if _, ctrFailed := errors.AsType[*host.ExitError](runErr); !ctrFailed {
			if others := slices.DeleteFunc(strings.Fields(out), func(name string) bool { return name == "k8s.io" }); len(others) > 0 {
				use.other = "it has the namespace " + strings.Join(others, ", ")
			}
			use.queried = true
			return use, errors.Join(err, runErr)
		}
	}
	use.unknown = exists(containerdDatabase) && !exists(unsharedMark)
	return use, err
}

// ofContainerd reports whether restoring a saved state can stop containerd, or remove its programs or data.
func (b *Before) ofContainerd() bool {
	// A file below Dir belongs to kubeinit, even if it has the same base name as one of containerd's files.
	isContainerdFile := slices.Contains(containerdFiles, path.Base(b.Name)) && !strings.HasPrefix(b.Name, Dir+"/")
	return isContainerdFile || slices.Contains(containerdData, b.Name)
}

// reasonToKeep returns the reason why a saved state of containerd must not be restored, or "" if it may be restored.
func (u containerdUse) reasonToKeep(b Before) string {
	if u.unknown && slices.Contains(containerdData, b.Name) {
		return "containerd does not answer, so other programs may have data there"
	}
	return u.other
}

// spareContainerd reports whether a saved state must not be restored, because other programs may use containerd.
// Such a state concerns containerd itself, or the IP forwarding that its containers need. spareContainerd also acts:
//   - If containerd has no other user, it writes unsharedMark. The rollback is about to stop containerd, and cannot
//     query it afterwards.
//   - If containerd has another user, it warns. For a state of containerd itself, it also removes unsharedMark, and starts
//     the unit if the unit was active when the state was saved.
func (in *Intent) spareContainerd(ctx context.Context, b Before) (bool, error) {
	isForwarding := b.Type == TypeCommand && slices.Contains(forwarding, b.Mark)
	h := in.log.host
	if slices.Contains(containerdData, b.Name) || b.Name == CNIConfigDir {
		// If the package's program still exists, the rollback has kept the package, which needs its directories.
		if _, err := h.Stat(ctx, packagedContainerd); !errors.Is(err, fs.ErrNotExist) {
			return true, err
		}
	}
	if !b.ofContainerd() && !isForwarding {
		return false, nil
	}
	use, err := readContainerdUse(ctx, h)
	reason := use.reasonToKeep(b)
	switch {
	case err != nil:
		return false, err
	case reason == "" && use.queried && !isForwarding: // containerd itself says that the kubelet is its only user
		return false, h.WriteFile(ctx, unsharedMark, nil, 0o600)
	case reason == "":
		return false, nil
	case isForwarding:
		in.warn(h.Name() + " keeps " + b.Mark + " on for the containers of containerd: " + reason)
		return true, nil
	case b.Type != TypeStop: // the unit's TypeUnit state has the same name, and one warning is enough
		in.warn(h.Name() + " keeps containerd as it is (" + b.Name + "): " + reason)
	}
	if b.Type == TypeUnit && b.Active { // start does nothing to a running unit
		err = errors.Join(run(ctx, h, "systemctl", "daemon-reload"), StartUnit(ctx, h, nil, Start, b.Name))
	}
	return true, errors.Join(err, h.Remove(ctx, unsharedMark))
}

// Losses returns the paths that a rollback of the transaction on h would delete recursively. These are the paths of
// Deletes, without containerd's directories if the rollback would keep them.
func (tx *Transaction) Losses(ctx context.Context, h host.Host) ([]string, error) {
	var lost Transaction
	for _, b := range tx.Before {
		if slices.Contains(containerdData, b.Name) {
			use, err := readContainerdUse(ctx, h)
			if err != nil {
				return nil, err
			}
			if use.reasonToKeep(b) != "" {
				continue
			}
		}
		lost.Before = append(lost.Before, b)
	}
	return lost.Deletes(), nil
}
