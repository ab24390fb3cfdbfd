package action

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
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
// upgrades (apt-mark hold).
//
// Before the installation, Apply saves in the journal the apt commands that revert it. apt then runs as a transient
// systemd unit, so that a broken connection does not interrupt dpkg.
type Packages struct {
	// Versions maps package names to dpkg versions, such as "kubelet": "1.37.1-1.1". A trailing * matches any
	// suffix.
	Versions map[string]string
	// Upgrade requires that the packages are already installed. A rollback then keeps their new versions and
	// dependencies, because repositories drop old versions, and a node needs its programs until it has left the cluster.
	Upgrade bool
	// Env is the environment of the commands that download, as KEY=value.
	Env []string
}

// needsHold reports whether kubeinit holds a package. Only Kubernetes needs an ordered upgrade; the runtime and
// other tools must get their security updates.
func needsHold(name string) bool {
	return name != "containerd" && name != "nftables" && name != "kubernetes-cni"
}

// versionMatches reports whether a version matches the pattern want. The empty version of a missing package matches no wildcard.
func versionMatches(version, want string) bool {
	if version == want {
		return true
	}
	prefix, hasWildcard := strings.CutSuffix(want, "*")
	return hasWildcard && version != "" && strings.HasPrefix(version, prefix)
}

func (p Packages) names() []string { return slices.Sorted(maps.Keys(p.Versions)) }

// specs returns the operands of apt-get install. An installed version that matches is kept.
func (p Packages) specs(in installed) []string {
	var specs []string
	for _, n := range p.names() {
		switch want := p.Versions[n]; {
		case versionMatches(in[n].version, want):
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

// installed has the state of a host's packages, by name.
type installed map[string]packageState

type packageState struct {
	version string // empty unless the package is completely installed
	held    bool
}

// listInstalled asks dpkg or rpm for the installed packages. All RPMs count as held, because their repository excludes
// them from upgrades.
func listInstalled(ctx context.Context, h host.Host, rpm bool) (installed, error) {
	all, err := journal.Packages(ctx, h, rpm)
	var showhold host.Output
	if err == nil && !rpm {
		showhold, err = h.Run(ctx, host.Command{Args: []string{"apt-mark", "showhold"}})
	}
	in := installed{}
	// A package can be held without being installed, so the two lists are merged.
	for name := range strings.FieldsSeq(showhold.Stdout) {
		in[name] = packageState{held: true}
	}
	for name, p := range all {
		if p.Complete {
			in[name] = packageState{version: p.Version, held: rpm || in[name].held}
		}
	}
	return in, err
}

// Observe compares versions and holds.
func (p Packages) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	return p.changes(ctx, h, useDpkg)
}

// Values for the parameter rpm, which selects the package manager.
const (
	useDpkg = false
	useRPM  = true
)

// changes implements Observe for both package managers.
func (p Packages) changes(ctx context.Context, h host.Host, rpm bool) ([]phase.Change, error) {
	in, err := listInstalled(ctx, h, rpm)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	for _, n := range p.names() {
		if p.Upgrade && in[n].version == "" {
			return nil, cli.Hint(fmt.Errorf("%s: %s is not installed as a package, and cannot be upgraded as one", h.Name(), n),
				"set source: in the inventory to how the program was installed: bundle or preinstalled")
		}
		lacksHold := needsHold(n) && !in[n].held
		if !versionMatches(in[n].version, p.Versions[n]) || lacksHold {
			to := p.Versions[n]
			if needsHold(n) {
				to += ", held"
			}
			changes = append(changes, phase.Change{What: "package " + n, From: in[n].version, To: to})
		}
	}
	return changes, nil
}

// aptInstall begins the command that installs exact versions.
var aptInstall = append(slices.Clip(journal.AptGet),
	"--no-install-recommends", "--allow-downgrades", "--allow-change-held-packages", "install")

// prepareInstall returns the packages that the host has before an installation. It also prepares the rollback of a side
// effect: the installation runs as a transient unit, for which systemd creates transientDir. If that directory is
// absent, prepareInstall records its absence in the journal.
func prepareInstall(ctx context.Context, h host.Host, rpm bool) (installed, error) {
	_, err := h.Stat(ctx, transientDir)
	if errors.Is(err, fs.ErrNotExist) {
		err = keep(ctx, journal.Before{Type: journal.TypeFile, Name: transientDir, Absent: true})
	}
	if err != nil {
		return nil, err
	}
	return listInstalled(ctx, h, rpm)
}

// keepDirectories saves the state of directories that a removal of the named packages would not leave as they were.
// The removal of kubernetes-cni may delete /opt, and the removal of containerd leaves its CNI and data directories behind.
// The caller calls keepDirectories before keepRollback, so that a rollback removes the packages first.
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

// rollbackCommand is a command of a rollback. args is the program with its options, and operands are the packages.
type rollbackCommand struct{ args, operands []string }

// keepRollback saves rollback commands in the journal. It skips a command without operands.
func keepRollback(ctx context.Context, a phase.Action, commands ...rollbackCommand) error {
	before := journal.Before{Type: journal.TypeCommand, Name: a.String()}
	for _, c := range commands {
		if len(c.operands) > 0 {
			before.Commands = append(before.Commands, slices.Concat(c.args, c.operands))
		}
	}
	return keep(ctx, before)
}

// Apply installs the packages and holds them. It simulates the installation first, to learn what a rollback must revert.
func (p Packages) Apply(ctx context.Context, h host.Host, log func(string)) error {
	in, err := prepareInstall(ctx, h, useDpkg)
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
	install := append(slices.Clip(aptInstall), p.specs(in)...)
	if _, err := host.RunUnit(ctx, h, "apt", host.Command{Args: install, Env: p.Env, Output: log}); err != nil {
		return err
	}
	held := slices.DeleteFunc(p.names(), func(n string) bool { return !needsHold(n) })
	if len(held) == 0 {
		return nil
	}
	return run(ctx, h, log, append([]string{"apt-mark", "hold"}, held...)...)
}

// update refreshes apt's lists. apt's daily run may hold the lock of the lists, and DPkg::Lock::Timeout does not make apt
// wait for that lock (docker/docker-install#366). update therefore retries for as long as apt would wait for the dpkg lock.
func (p Packages) update(ctx context.Context, h host.Host, log func(string)) error {
	const pause, tries = 5 * time.Second, 60
	for try := 1; ; try++ {
		_, err := host.RunUnit(ctx, h, "apt-update", host.Command{
			Args: append(slices.Clip(journal.AptGet), "update"), Env: append([]string{"LC_ALL=C"}, p.Env...), Output: log,
		})
		exit, ran := errors.AsType[*host.ExitError](err)
		locked := ran && strings.Contains(strings.Join(exit.Tail, "\n"), "Could not get lock")
		if !locked || try == tries {
			return err
		}
		if err := sleep.For(ctx, pause); err != nil {
			return err
		}
	}
}

// simulate returns the packages that apt would install or change, including dependencies. If apt fails, it may not know
// the versions yet, so simulate updates the lists and tries again. It refuses an installation that removes a package.
func (p Packages) simulate(ctx context.Context, h host.Host, log func(string), in installed) ([]string, error) {
	args := append(append(slices.Clip(aptInstall), "--simulate"), p.specs(in)...)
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

// rollback returns the commands that restore the former packages, versions and holds. in is the state before the
// installation, and touched are the packages that the installation adds or changes.
// The commands release the new holds, purge the added packages, install the former versions, and set the former holds again.
func (p Packages) rollback(in installed, touched []string) []rollbackCommand {
	var unhold, purge, downgrade, hold []string
	for _, n := range p.names() {
		if in[n].held {
			hold = append(hold, n)
		} else if needsHold(n) {
			unhold = append(unhold, n)
		}
	}
	for _, n := range touched {
		switch v := in[n].version; {
		case p.Upgrade: // the new versions stay
		case v == "":
			purge = append(purge, n)
		default:
			downgrade = append(downgrade, n+"="+v)
		}
	}
	return []rollbackCommand{
		{[]string{"apt-mark", "unhold"}, unhold},
		{journal.AptPurge, purge},
		{aptInstall, downgrade},
		{[]string{"apt-mark", "hold"}, hold},
	}
}

// Verify inspects the host again.
func (p Packages) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, p) }

// Undo removes the added packages and dependencies unless another package needs them, and restores versions and
// holds.
func (p Packages) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// transientDir is where systemd writes transient units, such as the units of long commands. systemd creates the
// directory for the first such unit (systemd.unit(5)).
const transientDir = "/run/systemd/transient"
