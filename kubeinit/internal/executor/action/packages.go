package action

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Packages installs exact versions of Debian packages from the host's repositories, and holds them against system
// upgrades.
type Packages struct {
	// Versions maps package names to dpkg versions, such as "kubelet": "1.37.1-1.1". A trailing * matches any
	// suffix.
	Versions map[string]string
	// Upgrade requires that the packages are installed, and a rollback keeps their new versions and dependencies.
	// Repositories drop old versions, and a node needs its programs until it has left the cluster.
	Upgrade bool
	// Env is the environment of the commands that download, as KEY=value.
	Env []string
}

// holds says whether a package is held. Only Kubernetes needs an ordered upgrade; the runtime and
// other tools must get their security updates.
func holds(name string) bool {
	return name != "containerd" && name != "nftables" && name != "kubernetes-cni"
}

// is reports whether a version matches the pattern want.
func is(version, want string) bool {
	start, open := strings.CutSuffix(want, "*")
	return version == want || open && version != "" && strings.HasPrefix(version, start)
}

func (p Packages) names() []string { return slices.Sorted(maps.Keys(p.Versions)) }

// specs returns the operands of apt-get install. An installed version that matches is kept.
func (p Packages) specs(in installed) []string {
	var specs []string
	for _, n := range p.names() {
		switch want := p.Versions[n]; {
		case is(in[n].version, want):
			specs = append(specs, n+"="+in[n].version)
		case want == "*":
			specs = append(specs, n)
		default:
			specs = append(specs, n+"="+want)
		}
	}
	return specs
}

// String names the packages.
func (p Packages) String() string { return "packages " + strings.Join(p.names(), " ") }

// installed are the packages that are completely installed on a host, by name.
type installed map[string]packageState

type packageState struct {
	version string
	held    bool
}

// inspect asks dpkg or rpm. All RPMs count as held, because their repository excludes them from upgrades.
func inspect(ctx context.Context, h host.Host, rpm bool) (installed, error) {
	all, err := journal.Packages(ctx, h, rpm)
	var holds host.Output
	if err == nil && !rpm {
		holds, err = h.Run(ctx, host.Command{Args: []string{"apt-mark", "showhold"}})
	}
	in := installed{}
	for name := range strings.FieldsSeq(holds.Stdout) {
		in[name] = packageState{held: true}
	}
	for name, p := range all {
		if p.Complete {
			in[name] = packageState{p.Version, rpm || in[name].held}
		}
	}
	return in, err
}

// Observe compares versions and holds.
func (p Packages) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	return p.changes(ctx, h, false)
}

func (p Packages) changes(ctx context.Context, h host.Host, rpm bool) ([]phase.Change, error) {
	in, err := inspect(ctx, h, rpm)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	for _, n := range p.names() {
		if p.Upgrade && in[n].version == "" {
			return nil, cli.Hint(fmt.Errorf("%s: %s is not installed as a package, and cannot be upgraded as one", h.Name(), n),
				"set source: in the inventory to how the program was installed: bundle or preinstalled")
		}
		if !is(in[n].version, p.Versions[n]) || holds(n) && !in[n].held {
			to := p.Versions[n]
			if holds(n) {
				to += ", held"
			}
			changes = append(changes, phase.Change{What: "package " + n, From: in[n].version, To: to})
		}
	}
	return changes, nil
}

// installing and purging begin the commands that install exact versions, and that remove packages.
var (
	installing = append(slices.Clip(journal.AptGet), "--no-install-recommends", "--allow-downgrades", "--allow-change-held-packages", "install")
	purging    = append(slices.Clip(journal.AptGet), "--allow-change-held-packages", "purge")
)

// prepare inspects the host before an installation. It records in the journal that transientDir is absent, unless
// the directory exists.
func prepare(ctx context.Context, h host.Host, rpm bool) (installed, error) {
	_, err := h.Stat(ctx, transientDir)
	if errors.Is(err, fs.ErrNotExist) {
		err = keep(ctx, journal.Before{Type: journal.TypeFile, Name: transientDir, Absent: true})
	}
	if err != nil {
		return nil, err
	}
	return inspect(ctx, h, rpm)
}

// keepDirectories saves the directories that the removal of the named packages would not restore. It must precede
// keepRollback, so that a rollback removes the packages first.
func keepDirectories(ctx context.Context, h host.Host, in installed, names []string) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	adds := func(name string) bool { return slices.Contains(names, name) && in[name].version == "" }
	if adds("kubernetes-cni") { // dpkg removes an empty /opt with the last package that has files there
		if err := intent.KeepFile(ctx, "/opt"); err != nil {
			return err
		}
	}
	if !adds("containerd") && !adds("containerd.io") {
		return nil
	}
	if err := intent.KeepFile(ctx, journal.CNIConfigDir); err != nil {
		return err
	}
	return keepDataDirs(ctx, h, ContainerdDirs)
}

// rollbackCommand is the beginning of a command, and its operands.
type rollbackCommand struct{ args, operands []string }

// keepRollback saves the commands that have operands in the journal.
func keepRollback(ctx context.Context, a phase.Action, commands ...rollbackCommand) error {
	before := journal.Before{Type: journal.TypeCommand, Name: a.String()}
	for _, c := range commands {
		if len(c.operands) > 0 {
			before.Commands = append(before.Commands, slices.Concat(c.args, c.operands))
		}
	}
	return keep(ctx, before)
}

// Apply installs and holds.
func (p Packages) Apply(ctx context.Context, h host.Host, log func(string)) error {
	in, err := prepare(ctx, h, false)
	if err != nil {
		return err
	}
	touched, err := p.simulate(ctx, h, log, in)
	if err != nil {
		return err
	}
	if err := keepDirectories(ctx, h, in, touched); err != nil {
		return err
	}
	if err := keepRollback(ctx, p, p.rollback(in, touched)...); err != nil {
		return err
	}
	install := append(slices.Clip(installing), p.specs(in)...)
	if _, err := host.RunUnit(ctx, h, "apt", host.Command{Args: install, Env: p.Env, Output: log}); err != nil {
		return err
	}
	held := slices.DeleteFunc(p.names(), func(n string) bool { return !holds(n) })
	if len(held) == 0 {
		return nil
	}
	return run(ctx, h, log, append([]string{"apt-mark", "hold"}, held...)...)
}

// update refreshes apt's lists. DPkg::Lock::Timeout does not cover their lock (docker/docker-install#366),
// which apt's daily run holds, so update waits for it as long.
func (p Packages) update(ctx context.Context, h host.Host, log func(string)) error {
	const pause, tries = 5 * time.Second, 60
	for try := 1; ; try++ {
		_, err := host.RunUnit(ctx, h, "apt-update", host.Command{
			Args: append(slices.Clip(journal.AptGet), "update"), Env: append([]string{"LC_ALL=C"}, p.Env...), Output: log,
		})
		exit, ran := errors.AsType[*host.ExitError](err)
		if !ran || try == tries || !strings.Contains(strings.Join(exit.Tail, "\n"), "Could not get lock") {
			return err
		}
		if err := sleep.For(ctx, pause); err != nil {
			return err
		}
	}
}

// simulate asks apt which packages it would install, and brings its lists up to
// date if it does not know the versions.
func (p Packages) simulate(ctx context.Context, h host.Host, log func(string), in installed) ([]string, error) {
	args := append(append(slices.Clip(installing), "--simulate"), p.specs(in)...)
	out, err := h.Run(ctx, host.Command{Args: args})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		if err := p.update(ctx, h, log); err != nil {
			return nil, err
		}
		out, err = h.Run(ctx, host.Command{Args: args, Output: log})
	}
	if err != nil {
		return nil, cli.Hint(err, "apt-cache policy "+strings.Join(p.names(), " ")+" on "+h.Name()+" shows the available versions")
	}
	var touched []string
	for line := range strings.Lines(out.Stdout) {
		f := strings.Fields(line)
		switch {
		case len(f) >= 2 && f[0] == "Remv":
			return nil, cli.Hint(fmt.Errorf("%s: apt would remove package %s", h.Name(), f[1]), "remove it on "+h.Name()+" if it is not needed")
		case len(f) >= 2 && f[0] == "Inst":
			touched = append(touched, f[1])
		}
	}
	return touched, nil
}

// rollback are the commands that restore former packages, versions and holds.
func (p Packages) rollback(in installed, touched []string) []rollbackCommand {
	var unhold, purge, downgrade, hold []string
	for _, n := range p.names() {
		if in[n].held {
			hold = append(hold, n)
		} else if holds(n) {
			unhold = append(unhold, n)
		}
	}
	for _, n := range touched {
		switch v := in[n].version; {
		case p.Upgrade:
		case v == "":
			purge = append(purge, n)
		default:
			downgrade = append(downgrade, n+"="+v)
		}
	}
	return []rollbackCommand{
		{[]string{"apt-mark", "unhold"}, unhold},
		{purging, purge},
		{installing, downgrade},
		{[]string{"apt-mark", "hold"}, hold},
	}
}

// Verify inspects the host again.
func (p Packages) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, p) }

// Undo removes the added packages and dependencies unless another package needs them, and restores versions and
// holds.
func (p Packages) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// transientDir is where systemd writes units that live in memory, such as those of
// long commands; it makes it for the first one (systemd.unit(5)).
const transientDir = "/run/systemd/transient"

// Debs are Debian packages out of files, for hosts that have no version of them.
// The files are on the host only as long as that takes.
type Debs struct {
	// Files are uploaded to DebDir. Their names have dpkg's form NAME_VERSION_ARCHITECTURE.deb.
	Files []Upload
}

// DebDir holds the package files during the installation.
const DebDir = journal.Dir + "/debs"

// noArchives limits apt to the installed packages and the given files. With --no-download, apt 2.6 would refuse the
// files.
var noArchives = []string{"-o", "Dir::Etc::SourceList=/dev/null", "-o", "Dir::Etc::SourceParts=/dev/null"}

// packageOf is the name of the package in a file.
func packageOf(file string) string {
	name, _, _ := strings.Cut(path.Base(file), "_")
	return name
}

// String names the packages.
func (d Debs) String() string {
	names := make([]string, len(d.Files))
	for i, f := range d.Files {
		names[i] = packageOf(f.Path)
	}
	return "package files of " + strings.Join(names, " ")
}

// missing are the files whose package is not installed.
func (d Debs) missing(in installed) []Upload {
	return slices.DeleteFunc(slices.Clone(d.Files), func(f Upload) bool { return in[packageOf(f.Path)].version != "" })
}

// Observe finds the packages that are not installed.
func (d Debs) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	in, err := inspect(ctx, h, false)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	for _, f := range d.missing(in) {
		changes = append(changes, phase.Change{What: "package " + packageOf(f.Path), To: path.Base(f.Path)})
	}
	switch _, err := h.Stat(ctx, DebDir); {
	case err == nil: // an earlier try ended before its end
		changes = append(changes, phase.Change{What: "directory " + DebDir, From: "files that are installed"})
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	return changes, nil
}

// Apply sends the files and installs them, with nothing from anywhere else.
func (d Debs) Apply(ctx context.Context, h host.Host, log func(string)) error {
	in, err := prepare(ctx, h, false)
	if err != nil {
		return err
	}
	if missing := d.missing(in); len(missing) > 0 {
		if err := d.install(ctx, h, log, missing); err != nil {
			return err
		}
	}
	return run(ctx, h, log, "rm", "-rf", "--", DebDir)
}

func (d Debs) install(ctx context.Context, h host.Host, log func(string), missing []Upload) error {
	var purge []string
	install := slices.Concat(installing, noArchives, []string{"--no-remove"})
	for _, f := range missing {
		purge, install = append(purge, packageOf(f.Path)), append(install, f.Path)
	}
	if err := keepDirectories(ctx, h, nil, purge); err != nil {
		return err
	}
	if err := keepRollback(ctx, d, rollbackCommand{purging, purge}); err != nil {
		return err
	}
	for _, f := range missing {
		if err := f.Apply(ctx, h, log); err != nil {
			return err
		}
	}
	_, err := host.RunUnit(ctx, h, "debs", host.Command{Args: install, Output: log})
	return cli.Hint(err, "add their dependencies to the bundle: kubeinit bundle create --deb; remove packages that conflict with them by hand")
}

// Verify inspects the host again.
func (d Debs) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, d) }

// Undo removes the added packages, unless another package needs them.
func (d Debs) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// Verified adds a postcondition to an action, such as the version that an installed program reports.
type Verified struct {
	phase.Action
	Check Check
}

// Verify asks both.
func (v Verified) Verify(ctx context.Context, h host.Host) error {
	if err := v.Action.Verify(ctx, h); err != nil {
		return err
	}
	return v.Check.Test(ctx, h)
}
