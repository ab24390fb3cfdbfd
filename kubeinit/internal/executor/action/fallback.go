package action

import (
	"context"
	"errors"
	"io/fs"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Fallback is an Upload that is skipped if a file exists at its path or at one of the alternative paths. It installs a
// program or a unit file, such as containerd, only on a host that has none yet.
type Fallback struct {
	Upload
	// Elsewhere lists the paths at which other installers put the file.
	Elsewhere []string
	// Unit optionally names the systemd unit to which the file belongs. A rollback stops the unit before it removes the file.
	Unit string
	// DataDirs lists the program's data directories. A rollback deletes the directories that did not exist before.
	DataDirs []string
}

// Observe reports a change only if none of the paths exists.
func (f Fallback) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	for _, name := range append([]string{f.Path}, f.Elsewhere...) {
		if there, err := exists(ctx, h, name); err != nil || there {
			return nil, err
		}
	}
	return f.Upload.Observe(ctx, h)
}

// exists reports whether a file exists. A dangling symbolic link counts as missing, because a manual removal of packages
// can leave such links.
func exists(ctx context.Context, h host.Host, name string) (bool, error) {
	info, err := h.Stat(ctx, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	case info.Mode&fs.ModeSymlink == 0:
		return true, nil
	}
	_, err = h.Run(ctx, host.Command{Args: []string{"test", "-e", name}})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return false, nil
	}
	return err == nil, err
}

// Apply sends the file.
func (f Fallback) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := f.keep(ctx, h, intent); err != nil {
		return err
	}
	if err := f.Upload.Apply(ctx, h, log); err != nil || f.Unit == "" {
		return err
	}
	return run(ctx, h, log, "systemctl", "daemon-reload")
}

// ContainerdDirs are the data directories of containerd.
var ContainerdDirs = []string{"/var/lib/containerd", "/run/containerd"}

// keepDataDirs records which of a program's directories do not exist yet, so that a rollback deletes those directories.
func keepDataDirs(ctx context.Context, h host.Host, dirs []string) error {
	for _, dir := range dirs {
		_, err := h.Stat(ctx, dir)
		if errors.Is(err, fs.ErrNotExist) {
			err = keep(ctx, journal.Before{
				Type: journal.TypeCommand, Name: "contents of " + dir, Commands: [][]string{{"rm", "-rf", "--one-file-system", "--", dir}},
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// keep saves the absence of the program's directories, and the unit's state. A rollback restores the entries in reverse
// order, so it stops the unit before it restores the file.
func (f Fallback) keep(ctx context.Context, h host.Host, intent *journal.Intent) error {
	if err := keepDataDirs(ctx, h, f.DataDirs); err != nil || f.Unit == "" {
		return err
	}
	enabled, active, err := journal.UnitState(ctx, h, f.Unit)
	if err != nil {
		return err
	}
	if err := intent.Keep(ctx, journal.Before{Type: journal.TypeUnit, Name: f.Unit, Enabled: enabled, Active: active}); err != nil {
		return err
	}
	if err := intent.KeepFile(ctx, f.Path); err != nil {
		return err
	}
	return intent.Keep(ctx, journal.Before{Type: journal.TypeStop, Name: f.Unit, Enabled: enabled, Active: active})
}

// Verify inspects the host again.
func (f Fallback) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, f) }
