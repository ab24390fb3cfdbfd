package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// runtimePrograms are those of containerd in a bundle.
var runtimePrograms = []string{"containerd", "containerd-shim-runc-v2", "ctr", "runc"}

// runtime upgrades containerd if the new Kubernetes version does not support the installed
// one, and always updates its configuration. Containers keep running while it restarts.
func (u *builder) runtime(h *inventory.Host) {
	if version := u.options.Runtimes[h.Name]; version != "" {
		u.upgradeRuntime(h, version)
	}
	for _, s := range u.install.ContainerdSteps(h) {
		u.move(phase.Nodes, s)
	}
}

func (u *builder) upgradeRuntime(h *inventory.Host, version string) {
	if u.in.Inventory.Cluster.Source != inventory.SourceBundle {
		u.after(phase.Nodes, h.Name, "package-containerd", u.install.Packages(h, action.Packages{Versions: map[string]string{"containerd": version + "*"}, Upgrade: true}))
		return
	}
	u.after(phase.Nodes, h.Name, "whose-containerd", ownRuntime(version))
	for _, name := range runtimePrograms {
		f, ok := u.in.Bundle.Find(bundle.Binary, name)
		if !ok {
			u.errs = append(u.errs, fmt.Errorf("%s: the bundle has no %s beside containerd %s", h.Name, name, version))
			continue
		}
		u.move(phase.Nodes, phase.Step{ID: fmt.Sprintf("%s/%s/bin-%s", phase.Prepare, h.Name, name), Host: h.Name, Action: u.install.Upload(f, path.Join(steps.RuntimeBin, name))})
	}
}

// ownRuntime checks that containerd came from a bundle: one that was installed otherwise is
// not replaced by adding binaries next to it.
func ownRuntime(version string) action.Check {
	return action.Check{Name: "containerd from a bundle", Test: func(ctx context.Context, h host.Host) error {
		_, err := h.Stat(ctx, path.Join(steps.RuntimeBin, "containerd"))
		if errors.Is(err, fs.ErrNotExist) {
			return cli.Hint(fmt.Errorf("%s: its containerd is too old for the new version of Kubernetes, and was not installed from a bundle", h.Name()),
				"install containerd "+version+" or later there by its original method, one host at a time")
		}
		return err
	}}
}
