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

// runtimePrograms are the programs of a bundle that make up the container runtime.
var runtimePrograms = []string{"containerd", "containerd-shim-runc-v2", "ctr", "runc"}

// upgradeContainerd adds the steps that update the configuration of containerd. Before them, it upgrades containerd
// itself if the target version does not support the installed containerd. Containers keep running while containerd restarts.
func (u *builder) upgradeContainerd(h *inventory.Host) {
	// Runtimes has an entry only for a host whose containerd is too old.
	if version := u.options.Runtimes[h.Name]; version != "" {
		u.upgradeRuntime(h, version)
	}
	for _, s := range u.install.ContainerdSteps(h) {
		u.reuse(phase.Nodes, s)
	}
}

// upgradeRuntime adds the steps that install a version of containerd, from a package or from the programs of the bundle.
func (u *builder) upgradeRuntime(h *inventory.Host, version string) {
	if u.in.Inventory.Cluster.Source != inventory.SourceBundle {
		packages := action.Packages{Versions: map[string]string{"containerd": version + "*"}, Upgrade: true}
		u.addNext(phase.Nodes, h.Name, "package-containerd", u.install.Packages(h, packages))
		return
	}
	u.addNext(phase.Nodes, h.Name, "whose-containerd", bundledRuntime(version))
	for _, name := range runtimePrograms {
		f, ok := u.in.Bundle.Find(bundle.Binary, name)
		if !ok {
			u.errs = append(u.errs, fmt.Errorf("%s: the bundle has no %s beside containerd %s", h.Name, name, version))
			continue
		}
		u.reuse(phase.Nodes, phase.Step{
			ID:     fmt.Sprintf("%s/%s/bin-%s", phase.Prepare, h.Name, name),
			Host:   h.Name,
			Action: u.install.Upload(f, path.Join(steps.RuntimeBin, name)),
		})
	}
}

// bundledRuntime checks that containerd was installed from a bundle. Uploading the bundle's programs would not
// replace a containerd that was installed in another way.
func bundledRuntime(version string) action.Check {
	return action.Check{Name: "containerd from a bundle", Test: func(ctx context.Context, h host.Host) error {
		_, err := h.Stat(ctx, path.Join(steps.RuntimeBin, "containerd"))
		if errors.Is(err, fs.ErrNotExist) {
			return cli.Hint(fmt.Errorf("%s: its containerd is too old for the new version of Kubernetes, and was not installed from a bundle", h.Name()),
				"install containerd "+version+" or later there by its original method, one host at a time")
		}
		return err
	}}
}
