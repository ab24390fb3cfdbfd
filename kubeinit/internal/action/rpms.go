package action

import (
	"context"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// RPMs are Packages for hosts with dnf. dnf has no holds without a plug-in: the exclude line of
// the Kubernetes repository keeps "dnf upgrade" from them, as in kubeadm's installation guide.
type RPMs Packages

// dnf begins every command. It waits for its locks by itself (dnf.conf(5), exit_on_lock).
var dnf = []string{"dnf", "-y", "--disableexcludes=all", "--setopt=install_weak_deps=False"}

// String names the packages.
func (r RPMs) String() string { return Packages(r).String() }

func (RPMs) inspect(ctx context.Context, h host.Host) (installed, error) {
	in := installed{map[string]string{}, map[string]bool{}}
	out, err := h.Run(ctx, host.Command{Args: []string{"rpm", "-qa", "--qf", `%{NAME} %{VERSION}-%{RELEASE}\n`}, Limit: 8 << 20})
	for line := range strings.Lines(out.Stdout) {
		if name, version, ok := strings.Cut(strings.TrimSpace(line), " "); ok {
			if name == "containerd.io" { // Docker's package, which provides containerd
				name = "containerd"
			}
			in.version[name], in.held[name] = version, true
		}
	}
	return in, err
}

// Observe compares versions.
func (r RPMs) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	in, err := r.inspect(ctx, h)
	if err != nil {
		return nil, err
	}
	return Packages(r).changes(h, in)
}

// Apply installs, upgrades or downgrades: "dnf install" does all three for a given version.
func (r RPMs) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	in, err := r.inspect(ctx, h)
	if err != nil {
		return err
	}
	var specs, added, former []string
	for _, n := range Packages(r).names() {
		have, want := in.version[n], r.Versions[n]
		switch {
		case is(have, want):
			continue
		case have == "":
			added = append(added, n)
		case !r.Upgrade:
			former = append(former, n+"-"+have)
		}
		if n == "containerd" && have != "" {
			n += "*" // containerd or containerd.io
		}
		specs = append(specs, strings.TrimSuffix(n+"-"+want, "-*"))
	}
	var rollback [][]string
	if len(added) > 0 { // dnf also removes their unused dependencies (clean_requirements_on_remove)
		rollback = append(rollback, slices.Concat(dnf, []string{"remove"}, added))
	}
	if len(former) > 0 {
		rollback = append(rollback, slices.Concat(dnf, []string{"install"}, former))
	}
	if err := keepTransient(ctx, h, intent); err != nil {
		return err
	}
	if len(rollback) > 0 {
		if err := intent.Keep(ctx, journal.Before{Type: journal.TypeCommand, Name: r.String(), Commands: rollback}); err != nil {
			return err
		}
	}
	// --refresh: the repository's URL changes with the minor version, and its cache lasts 48 hours.
	_, err = host.RunUnit(ctx, h, "dnf", host.Command{Args: slices.Concat(dnf, []string{"--refresh", "install"}, specs), Env: r.Env, Output: log})
	return cli.Hint(err, "dnf --disableexcludes=all --showduplicates list "+strings.Join(Packages(r).names(), " ")+" on "+h.Name()+" shows the available versions")
}

// Verify inspects the host again.
func (r RPMs) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, r) }

// Undo removes the added packages unless another package needs them, and restores versions.
func (r RPMs) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
