package action

import (
	"context"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// RPMs is Packages for hosts with dnf. dnf cannot hold a package without a plug-in. Instead, the exclude line of the
// Kubernetes repository keeps "dnf upgrade" from changing the packages, as in kubeadm's installation guide.
type RPMs Packages

// dnf begins every command. dnf waits for its locks by itself (dnf.conf(5), exit_on_lock).
var dnf = []string{"dnf", "-y", "--disableexcludes=all", "--setopt=install_weak_deps=False"}

// String names the packages.
func (r RPMs) String() string { return Packages(r).String() }

// Observe compares versions.
func (r RPMs) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	return Packages(r).changes(ctx, h, useRPM)
}

// Apply installs, upgrades or downgrades: "dnf install" does all three for a given version.
func (r RPMs) Apply(ctx context.Context, h host.Host, log func(string)) error {
	in, err := prepareInstall(ctx, h, useRPM)
	if err != nil {
		return err
	}
	var (
		specs  []string // the operands of dnf install
		added  []string // the packages that a rollback removes
		former []string // the versions that a rollback installs again
	)
	for _, n := range Packages(r).names() {
		have, want := in[n].version, r.Versions[n]
		switch {
		case versionMatches(have, want): // nothing to install
			continue
		case have == "":
			added = append(added, n)
		case !r.Upgrade: // after an upgrade, a rollback keeps the new version
			former = append(former, n+"-"+have)
		}
		if n == "containerd" && have != "" {
			n += "*" // containerd or containerd.io
		}
		// For the version "*", the operand is only the name.
		specs = append(specs, strings.TrimSuffix(n+"-"+want, "-*"))
	}
	if err := keepDirectories(ctx, h, in, added); err != nil {
		return err
	}
	// dnf also removes the unused dependencies of the added packages (clean_requirements_on_remove).
	remove := append(slices.Clip(dnf), "remove")
	install := append(slices.Clip(dnf), "install")
	if err := keepRollback(ctx, r, rollbackCommand{remove, added}, rollbackCommand{install, former}); err != nil {
		return err
	}
	// --refresh: the repository's URL changes with the minor version, and its cache lasts 48 hours.
	_, err = host.RunUnit(ctx, h, "dnf", host.Command{Args: slices.Concat(dnf, []string{"--refresh", "install"}, specs), Env: r.Env, Output: log})
	return cli.Hint(err, "dnf --disableexcludes=all --showduplicates list "+strings.Join(Packages(r).names(), " ")+" on "+h.Name()+" shows the available versions")
}

// Verify inspects the host again.
func (r RPMs) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, r) }

// Undo removes the added packages unless another package needs them, and restores versions.
func (r RPMs) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
