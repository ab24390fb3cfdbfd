package action

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strconv"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// File is a regular file whose whole content, mode and owner kubeinit sets.
type File struct {
	Path    string // absolute
	Content []byte
	// Mode are the permission bits; 0 means 0644, or 0600 for a secret.
	Mode fs.FileMode
	// UID and GID are the owner; root by default.
	UID, GID int
	// Secret hides the content in changes.
	Secret bool
	// Validate is an optional command that reads the new content from standard input. If the command fails, the file
	// is not changed.
	Validate []string
	// Unit optionally names the systemd unit that reads this file, and that lists the file in Unit.Files. If this action
	// writes the file, the later step for that unit restarts the unit.
	Unit string
}

func (f File) mode() fs.FileMode {
	switch {
	case f.Mode != 0:
		return f.Mode
	case f.Secret:
		return 0o600
	}
	return 0o644
}

// String names the file.
func (f File) String() string { return "file " + f.Path }

// Observe compares content, mode and owner.
func (f File) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	info, err := h.Stat(ctx, f.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return []phase.Change{{What: f.String(), To: f.planText(nil)}}, nil
	case err != nil:
		return nil, err
	case info.Mode&fs.ModeSymlink != 0:
		return []phase.Change{{What: f.String(), From: "symbolic link to " + info.Link, To: f.planText(nil), Edits: true}}, nil
	case !info.Mode.IsRegular():
		return nil, fmt.Errorf("%s: %s exists and is not a regular file (%v)", h.Name(), f.Path, info.Mode)
	}
	return f.compare(ctx, h, info)
}

// compare returns the changes to a regular file.
func (f File) compare(ctx context.Context, h host.Host, info host.Info) ([]phase.Change, error) {
	data, err := h.ReadFile(ctx, f.Path)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	if !bytes.Equal(data, f.Content) {
		c := phase.Change{What: f.String(), To: f.planText(data), Edits: true}
		if f.Secret {
			c.From = phase.Secret
		}
		changes = append(changes, c)
	}
	return append(changes, modeAndOwnerChanges(f.Path, info, f.mode(), f.UID, f.GID)...), nil
}

// modeAndOwnerChanges returns the changes that give a file the wanted mode and owner.
func modeAndOwnerChanges(name string, info host.Info, mode fs.FileMode, uid, gid int) []phase.Change {
	var changes []phase.Change
	if have, want := host.Octal(info.Mode), host.Octal(mode); have != want {
		changes = append(changes, phase.Change{What: "mode of " + name, From: have, To: want})
	}
	if have, want := owner(info.UID, info.GID), owner(uid, gid); have != want {
		changes = append(changes, phase.Change{What: "owner of " + name, From: have, To: want})
	}
	return changes
}

func owner(uid, gid int) string { return strconv.Itoa(uid) + ":" + strconv.Itoa(gid) }

// planText returns what a plan shows for the new content: a diff against old, or a placeholder for a secret.
func (f File) planText(old []byte) string {
	if f.Secret {
		return phase.Secret
	}
	return diff(old, f.Content)
}

// Apply writes the file.
func (f File) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if f.Unit != "" {
		// The unit's stamp is a file that marks the running unit as up to date. Remove the stamp before the write, so that the
		// unit is restarted even if kubeinit is killed right after the write.
		if err := removeStamp(ctx, h, intent, f.Unit); err != nil {
			return err
		}
	}
	if err := intent.KeepFile(ctx, f.Path); err != nil {
		return err
	}
	return f.write(ctx, h)
}

// write validates and writes the file. The caller has saved the file's previous state in the journal.
func (f File) write(ctx context.Context, h host.Host) error {
	if len(f.Validate) > 0 {
		if _, err := h.Run(ctx, host.Command{Args: f.Validate, Stdin: bytes.NewReader(f.Content)}); err != nil {
			return fmt.Errorf("%s is left unchanged: %w", f.Path, err)
		}
	}
	if f.UID == 0 && f.GID == 0 {
		return h.WriteFile(ctx, f.Path, f.Content, f.mode())
	}
	// Only root may read the file until it has its final owner.
	if err := h.WriteFile(ctx, f.Path, f.Content, f.mode()&0o700); err != nil {
		return err
	}
	if err := run(ctx, h, nil, "chown", "--", owner(f.UID, f.GID), f.Path); err != nil {
		return err
	}
	return run(ctx, h, nil, "chmod", "--", host.Octal(f.mode()), f.Path)
}

// Verify inspects the host again.
func (f File) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, f) }

// Undo restores the file that was there, or its absence.
func (f File) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// Absent is a file or symbolic link that must not exist.
type Absent struct{ Path string }

// String names the file.
func (a Absent) String() string { return "no file " + a.Path }

// Observe checks whether the file exists.
func (a Absent) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	info, err := h.Stat(ctx, a.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case info.Mode&fs.ModeSymlink != 0:
		return []phase.Change{{What: "file " + a.Path, From: "symbolic link to " + info.Link}}, nil
	case !info.Mode.IsRegular():
		return nil, fmt.Errorf("%s: %s is not a regular file (%v)", h.Name(), a.Path, info.Mode)
	}
	return []phase.Change{{What: "file " + a.Path, From: fmt.Sprintf("%d bytes", info.Size)}}, nil
}

// Apply removes the file.
func (a Absent) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := intent.KeepFile(ctx, a.Path); err != nil {
		return err
	}
	return h.Remove(ctx, a.Path)
}

// Verify inspects the host again.
func (a Absent) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, a) }

// Undo restores the file.
func (a Absent) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// Directory is a directory with its mode and owner. Missing parent directories are created with mode 0755.
type Directory struct {
	Path string
	// Mode are the permission bits; 0 means 0755.
	Mode     fs.FileMode
	UID, GID int
}

func (d Directory) mode() fs.FileMode {
	if d.Mode == 0 {
		return 0o755
	}
	return d.Mode
}

// String names the directory.
func (d Directory) String() string { return "directory " + d.Path }

// Observe compares mode and owner.
func (d Directory) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	info, err := h.Stat(ctx, d.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return []phase.Change{{What: d.String(), To: host.Octal(d.mode()) + " " + owner(d.UID, d.GID)}}, nil
	case err != nil:
		return nil, err
	case !info.Mode.IsDir():
		return nil, fmt.Errorf("%s: %s exists and is not a directory (%v)", h.Name(), d.Path, info.Mode)
	}
	return modeAndOwnerChanges(d.Path, info, d.mode(), d.UID, d.GID), nil
}

// Apply makes the directory, or changes its mode and owner.
func (d Directory) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := intent.KeepFile(ctx, d.Path); err != nil {
		return err
	}
	return run(ctx, h, log, "install", "-d", "-m", host.Octal(d.mode()), "-o", strconv.Itoa(d.UID), "-g", strconv.Itoa(d.GID), "--", d.Path)
}

// Verify inspects the host again.
func (d Directory) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, d) }

// Undo restores mode and owner, or removes a directory that Apply created if the directory is empty.
func (d Directory) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
