package journal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Restore restores all saved states of the transaction in reverse order. It is idempotent, continues after errors,
// and returns all of them. The caller records the rollback with Undone.
//
// Restore skips a state if another program, such as Docker, needs the containerd that the state would remove. It refuses
// a state whose commands would delete files across a mount point.
func (in *Intent) Restore(ctx context.Context) error {
	tx, err := in.Transaction()
	if err != nil || tx.State == Undone {
		return err
	}
	var errs []error
	for _, b := range slices.Backward(tx.Before) {
		if spared, err := in.spareContainerd(ctx, b); spared || err != nil {
			errs = append(errs, err)
			continue
		}
		if spared, err := in.spareEditedConfig(ctx, b); spared || err != nil {
			errs = append(errs, err)
			continue
		}
		// Mounts are checked for each state, because an earlier command may have stopped the service that had the mounts.
		deletedPaths := (&Transaction{Before: []Before{b}}).Deletes()
		if err := CheckUnmounted(ctx, in.log.host, deletedPaths...); err != nil {
			errs = append(errs, err)
			continue
		}
		if err := in.restore(ctx, b); err != nil {
			errs = append(errs, fmt.Errorf("restore %s %s: %w", b.Type, b.Name, err))
		}
	}
	return errors.Join(errs...)
}

// RestoreDeleted restores the saved files of the transaction that no longer exist, and logs their names. It is idempotent.
// Steps call it after "kubeadm reset", which also deletes files that were on the host before the step.
func (in *Intent) RestoreDeleted(ctx context.Context, log func(string)) error {
	tx, err := in.Transaction()
	if err != nil || tx.State == Undone {
		return err
	}
	for _, b := range slices.Backward(tx.Before) {
		if b.Type != TypeFile || b.Absent {
			continue
		}
		_, err := in.log.host.Stat(ctx, b.Name)
		if errors.Is(err, fs.ErrNotExist) {
			log("restoring the saved copy of " + b.Name)
			err = restoreFile(ctx, in.log.host, b)
		}
		if err != nil {
			return fmt.Errorf("restore %s: %w", b.Name, err)
		}
	}
	return nil
}

// Unchanged reports whether a saved file has the content of its copy, so that a restore would lose nothing.
func (b Before) Unchanged(ctx context.Context, h host.Host) (bool, error) {
	info, err := h.Stat(ctx, b.Name)
	if err != nil || b.Absent || info.Mode.Type() != b.Mode.Type() {
		return false, err
	}
	if b.Copy == "" { // not a regular file, so only the target of a link can differ
		return info.Link == b.Link, nil
	}
	saved, errSaved := host.Digest(ctx, h, path.Join(BeforeDir, b.Copy))
	found, err := host.Digest(ctx, h, b.Name)
	return saved == found, errors.Join(errSaved, err)
}

// restore restores one saved state.
func (in *Intent) restore(ctx context.Context, b Before) error {
	h := in.log.host
	switch b.Type {
	case TypeFile:
		return restoreFile(ctx, h, b)
	case TypeBlock:
		return restoreBlock(ctx, h, b)
	case TypeUnit:
		return restoreUnit(ctx, h, b)
	case TypeStop:
		return stopUnit(ctx, h, b)
	case TypeCommand:
		return restoreByCommands(ctx, h, b, in.warn)
	}
	return fmt.Errorf("unknown type %q", b.Type)
}

func (in *Intent) warn(text string) {
	if in.Warn != nil {
		in.Warn(text)
	}
}

// restoreByCommands runs all rollback commands of b, also after an error. A command that removes or downgrades packages
// runs through packageCommand, which spares the packages that are still needed.
func restoreByCommands(ctx context.Context, h host.Host, b Before, warn func(string)) error {
	var errs []error
	for _, args := range b.Commands {
		if c, ok := parsePackageCommand(args); ok {
			errs = append(errs, c.run(ctx, h, b.Name, warn))
			continue
		}
		err := run(ctx, h, args...)
		if _, ran := errors.AsType[*host.ExitError](err); ran && b.Tolerant {
			continue
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// restoreFile restores what KeepFile saved: the absence of the path, a directory, a symbolic link or a regular file.
func restoreFile(ctx context.Context, h host.Host, b Before) error {
	owner := fmt.Sprintf("%d:%d", b.UID, b.GID)
	switch {
	case b.Absent:
		return removeWithParents(ctx, h, b)
	case b.Mode.IsDir():
		return run(ctx, h, "install", "-d", "-m", host.Octal(b.Mode), "-o", strconv.Itoa(b.UID), "-g", strconv.Itoa(b.GID), "--", b.Name)
	case b.Link != "":
		return replace(ctx, h, b.Name, []string{"ln", "-s", "-f", "-T", "--", b.Link}, []string{"chown", "-h", "--", owner})
	case b.Copy == "": // a special file, such as a device or a socket
		return fmt.Errorf("a file of mode %v cannot be restored", b.Mode)
	}
	return replace(ctx, h, b.Name, []string{
		"install", "-D", "-m", host.Octal(b.Mode), "-o", strconv.Itoa(b.UID), "-g", strconv.Itoa(b.GID), "-T", "--", path.Join(BeforeDir, b.Copy),
	}, []string{"sync", "--"})
}

// replace replaces the file name atomically. It runs each of commands with the name of a temporary file as the last
// argument. The commands must create that file, which replace then renames to name.
func replace(ctx context.Context, h host.Host, name string, commands ...[]string) error {
	fresh := name + ".kubeinit-undo"
	for _, c := range append(commands, []string{"mv", "-f", "-T", "--"}) {
		args := append(slices.Clone(c), fresh)
		if c[0] == "mv" {
			args = append(args, name)
		}
		if err := run(ctx, h, args...); err != nil {
			return err
		}
	}
	return nil
}

// removeWithParents removes a file or directory that a step created, and the parent directories that the step
// created. Directories that are not empty stay.
func removeWithParents(ctx context.Context, h host.Host, b Before) error {
	// b.Made lists the created parents, the outermost first. So the loop begins at b.Name and goes upwards.
	for _, name := range slices.Backward(append(slices.Clip(b.Made), b.Name)) {
		info, err := h.Stat(ctx, name)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil: // returned below
		case info.Mode.IsDir():
			err = run(ctx, h, "rmdir", "--ignore-fail-on-non-empty", "--", name)
		case name == b.Name: // a parent that is not a directory was not created by the step, and stays
			err = h.Remove(ctx, name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// restoreBlock puts the former block back into a file, or removes the block if the file had none. The other lines of
// the file stay. A file that the step created is removed if nothing is left in it.
func restoreBlock(ctx context.Context, h host.Host, b Before) error {
	// An interrupted Rewrite may have left its temporary file.
	if err := h.Remove(ctx, b.Name+freshSuffix); err != nil {
		return err
	}
	data, err := h.ReadFile(ctx, b.Name)
	if errors.Is(err, fs.ErrNotExist) && (b.Absent || b.Text == "") {
		return nil // the file is gone, and there is no former block to put back
	}
	if err != nil {
		return err
	}
	text := withFormerBlock(string(data), b)
	switch {
	case text == string(data):
		return nil
	case text == "" && b.Absent:
		return removeWithParents(ctx, h, b)
	}
	return Rewrite(ctx, h, b.Name, []byte(text))
}

// withFormerBlock returns text with the block that b saved in place of the current block.
func withFormerBlock(text string, b Before) string {
	if b.Glued { // the file lacked its final newline, so PutBlock added a newline in front of the block
		// If the block still ends the file, remove the block together with the newline that PutBlock added.
		if block := FindBlock(text, b.Mark); block != "" && strings.HasSuffix(text, "\n"+block) {
			text = text[:BlockAt(text, b.Mark)-1]
		}
	}
	// A block that was removed returns to its former offset, if a line begins there.
	isInText := b.At >= 0 && b.At < len(text)
	isLineStart := isInText && (b.At == 0 || text[b.At-1] == '\n')
	if isLineStart && FindBlock(text, b.Mark) == "" {
		return text[:b.At] + b.Text + text[b.At:]
	}
	text, _ = PutBlock(text, b.Mark, b.Text)
	return text
}

// freshSuffix ends the name of a file that is about to replace another.
const freshSuffix = ".kubeinit-new"

// Rewrite replaces the content of a file atomically, and keeps its mode and owner.
func Rewrite(ctx context.Context, h host.Host, name string, data []byte) error {
	info, err := h.Stat(ctx, name)
	if err != nil {
		return err
	}
	if info.UID == 0 && info.GID == 0 {
		return h.WriteFile(ctx, name, data, info.Mode)
	}
	// WriteFile would make root the owner. So prepare a private temporary file, give it the owner and the mode, and rename it.
	fresh := name + freshSuffix
	if err := h.WriteFile(ctx, fresh, data, info.Mode.Perm()&0o700); err != nil {
		return err
	}
	for _, args := range [][]string{
		{"chown", "--", fmt.Sprintf("%d:%d", info.UID, info.GID), fresh}, {"chmod", "--", host.Octal(info.Mode), fresh}, {"mv", "-f", "-T", "--", fresh, name},
	} {
		if err := run(ctx, h, args...); err != nil {
			return err
		}
	}
	return nil
}

func run(ctx context.Context, h host.Host, args ...string) error {
	_, err := h.Run(ctx, host.Command{Args: args})
	return err
}
