package steps

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// kubeadm reset and the rollback script empty several directories, and must not destroy files that kubeinit has not
// created. There are two kinds of such files:
//
//   - Data files are in the directories of etcd, pods, manifests and certificates; observeScript lists them. If a host has
//     any before kubeadm first runs, kubeinit refuses the host.
//   - Other files are elsewhere in /var/lib/kubelet, or match /etc/kubernetes/*.conf. kubeinit saves them in the journal,
//     and restores them after a reset.

// observeHost returns the output of observeScript. It fails if a rollback would delete a file for which foreign returns
// true, which means that kubeinit has not created the file.
func observeHost(ctx context.Context, h host.Host, foreign func(file string) bool) (string, error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", observeScript}})
	if err != nil {
		return "", err
	}
	if files := dataFiles(out.Stdout, foreign); len(files) > 0 {
		return "", cli.Hint(fmt.Errorf("%s has data that kubeinit did not create and kubeadm reset would delete: %s", h.Name(), strings.Join(files, ", ")),
			"move it to another directory, then repeat the command")
	}
	return out.Stdout, nil
}

// dataFiles returns the files that a rollback would delete and for which selected is true. seen is the output of observeScript.
func dataFiles(seen string, selected func(file string) bool) []string {
	var files []string
	for line := range strings.Lines(seen) {
		if file, ok := strings.CutPrefix(strings.TrimSpace(line), "data "); ok && selected(file) {
			files = append(files, file)
		}
	}
	return files
}

// resetDeletes reports whether kubeadm reset deletes a file that observeScript lists. On a worker, it leaves etcd's data alone.
func (m *member) resetDeletes(file string) bool {
	return m.node.ControlPlane || !strings.HasPrefix(file, kube.EtcdData)
}

// resetLosses returns the files that a reset would delete now, and that the journal cannot restore. If a whole directory
// would be lost, the result names the directory instead of its content. s.Saved has the journal's copies.
func (m *member) resetLosses(ctx context.Context, h host.Host, s ownership.State) ([]string, error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", observeScript}})
	if err != nil {
		return nil, err
	}
	others, err := otherFiles(ctx, h) // The last statement returns this error.
	// A file is lost unless the journal has a copy, and the file has not changed since.
	lost := map[string]bool{}
	for _, file := range others {
		lost[file] = true
	}
	for _, b := range s.Saved {
		if lost[b.Name] {
			unchanged, err := b.Unchanged(ctx, h)
			if err != nil {
				return nil, err
			}
			lost[b.Name] = !unchanged
		}
	}
	others = slices.DeleteFunc(others, func(file string) bool {
		coveredByDirectory := lost[path.Dir(file)]
		return !lost[file] || coveredByDirectory
	})
	slices.Sort(others)
	return append(dataFiles(out.Stdout, m.resetDeletes), others...), err
}

// listByDirectory groups neighbouring files of one directory, as in "/etc/kubernetes/pki/{ca.crt,ca.key}".
func listByDirectory(files []string) string {
	var groups []string
	for len(files) > 0 {
		dir := path.Dir(files[0])
		var names []string
		for ; len(files) > 0 && path.Dir(files[0]) == dir; files = files[1:] {
			names = append(names, path.Base(files[0]))
		}
		list := strings.Join(names, ",")
		if len(names) > 1 {
			list = "{" + list + "}"
		}
		groups = append(groups, dir+"/"+list)
	}
	return strings.Join(groups, ", ")
}

// otherFilesScript lists what a rollback deletes from the directories that need not be empty before kubeadm starts: an
// administrator puts registry credentials or seccomp profiles there. observeScript lists the pods.
const otherFilesScript = `set -e
[ ! -d /var/lib/kubelet ] || find /var/lib/kubelet/ -mindepth 1 -xdev -path /var/lib/kubelet/pods -prune -o \( -type f -o -type l -o -type d \) -print0
[ ! -d /etc/kubernetes ] || find /etc/kubernetes/ -maxdepth 1 -name '*.conf' \( -type f -o -type l \) -print0
`

// otherFiles runs otherFilesScript. A directory precedes its content.
func otherFiles(ctx context.Context, h host.Host) ([]string, error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", otherFilesScript}})
	return strings.FieldsFunc(out.Stdout, func(r rune) bool { return r == 0 }), err
}

// maxOtherFiles limits the entries that keepOtherFiles adds to the journal.
const maxOtherFiles = 1000

// keepOtherFiles saves the files of otherFilesScript in the journal. The journal restores in reverse order. So the caller
// must save the files before it records the script that deletes them, and a directory is saved after its content.
func keepOtherFiles(ctx context.Context, h host.Host, intent *journal.Intent) error {
	files, err := otherFiles(ctx, h)
	if err != nil {
		return err
	}
	if len(files) > maxOtherFiles {
		return cli.Hint(fmt.Errorf("%s has %d files in /var/lib/kubelet, which kubeadm reset would delete; kubeinit saves at most %d", h.Name(), len(files), maxOtherFiles),
			"move them to another directory, then repeat the command")
	}
	for _, file := range slices.Backward(files) {
		if err := intent.KeepFile(ctx, file); err != nil {
			return err
		}
	}
	return nil
}
