package action

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Debs installs Debian packages from files. It skips a package of which the host has any version. The files stay on
// the host only during the installation.
type Debs struct {
	// Files are uploaded to DebDir. Their names have dpkg's form NAME_VERSION_ARCHITECTURE.deb.
	Files []Upload
}

// DebDir holds the package files during the installation.
const DebDir = journal.Dir + "/debs"

// noArchives limits apt to the installed packages and the given files. With --no-download, apt 2.6 would refuse the
// files.
var noArchives = []string{"-o", "Dir::Etc::SourceList=/dev/null", "-o", "Dir::Etc::SourceParts=/dev/null"}

// packageOf returns the name of the package, from the name of its file.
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

// missing returns the files whose package is not installed.
func (d Debs) missing(in installed) []Upload {
	return slices.DeleteFunc(slices.Clone(d.Files), func(f Upload) bool { return in[packageOf(f.Path)].version != "" })
}

// Observe finds the packages that are not installed.
func (d Debs) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	in, err := listInstalled(ctx, h, useDpkg)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	for _, f := range d.missing(in) {
		changes = append(changes, phase.Change{What: "package " + packageOf(f.Path), To: path.Base(f.Path)})
	}
	switch _, err := h.Stat(ctx, DebDir); {
	case err == nil: // an interrupted run left the files behind
		changes = append(changes, phase.Change{What: "directory " + DebDir, From: "files that are installed"})
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	return changes, nil
}

// Apply uploads the files, installs them without using any repository, and removes the files.
func (d Debs) Apply(ctx context.Context, h host.Host, log func(string)) error {
	in, err := prepareInstall(ctx, h, useDpkg)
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

// install saves the rollback in the journal, and then uploads and installs the missing packages.
func (d Debs) install(ctx context.Context, h host.Host, log func(string), missing []Upload) error {
	var names []string
	install := slices.Concat(aptInstall, noArchives, []string{"--no-remove"})
	for _, f := range missing {
		names = append(names, packageOf(f.Path))
		install = append(install, f.Path)
	}
	if err := keepDirectories(ctx, h, nil, names); err != nil { // nil: none of the packages is installed
		return err
	}
	if err := keepRollback(ctx, d, rollbackCommand{journal.AptPurge, names}); err != nil {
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
