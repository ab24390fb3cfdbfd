// Package outfile writes the output files of all programs. An existing file may be the only copy of a backup, a recording or
// credentials, so it is replaced only by a file of the same kind and origin. Each caller supplies a Guard, which reads the
// existing file and decides that.
package outfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// Guard reads an existing file that is not empty, and returns nil if the file may be replaced. Its error completes the
// sentence "FILE exists, and ...".
type Guard func(old io.Reader) error

// Check returns a usage error if Write would refuse to replace the file.
func Check(name string, guard Guard) error {
	info, err := os.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case isStream(info), info.Mode().IsRegular() && info.Size() == 0: // Nothing can be lost.
		return nil
	case !info.Mode().IsRegular():
		return refusal(name, errors.New("is not a regular file"))
	}
	old, err := os.Open(name)
	if err != nil {
		return refusal(name, fmt.Errorf("cannot be read: %w", err))
	}
	defer old.Close()
	if err := guard(old); err != nil {
		return refusal(name, err)
	}
	return nil
}

func refusal(name string, reason error) error {
	return cli.Usage(cli.Hint(fmt.Errorf("%s exists, and %w; refusing to overwrite it", name, reason), "name another file, or move this file away"))
}

// isStream reports whether a file stores nothing, like a pipe or /dev/null.
func isStream(info fs.FileInfo) bool { return info.Mode()&(fs.ModeNamedPipe|fs.ModeCharDevice) != 0 }

// Write replaces a file atomically with what write produces, if the guard allows that. A pipe or a device is written
// directly, without the guard.
//
// The guard runs before write, and again just before the replacement. The second run can use what write has learned, such
// as the cluster from which a backup comes.
func Write(name string, mode fs.FileMode, guard Guard, write func(io.Writer) error) error {
	if info, err := os.Stat(name); err == nil && isStream(info) {
		f, err := os.OpenFile(name, os.O_WRONLY|syscall.O_NONBLOCK, 0) // no signal would end the wait for a pipe's reader
		if err != nil {
			return cli.Usage(cli.Hint(err, "if this is a named pipe, start its reader first"))
		}
		return errors.Join(write(f), f.Close())
	}
	if err := Check(name, guard); err != nil {
		return err
	}
	return atomicfile.WriteFunc(name, mode, func(w io.Writer) error {
		if err := write(w); err != nil {
			return err
		}
		return Check(name, guard)
	})
}

// Create writes a new file, and returns when the file survives a crash. If the name is taken, the error matches fs.ErrExist.
func Create(name string, data []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	if err := atomicfile.Stage(f, atomicfile.Bytes(data)); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(name))
}

// Replace is Write for content that is in memory.
func Replace(name string, data []byte, mode fs.FileMode, guard Guard) error {
	return Write(name, mode, guard, atomicfile.Bytes(data))
}

// Resolve follows symbolic links, so that Write replaces the target and keeps the link.
func Resolve(name string) string {
	if target, err := filepath.EvalSymlinks(name); err == nil {
		return target
	}
	return name
}

// Never is the guard of a file that replaces no other file.
func Never(io.Reader) error { return errors.New("is not empty") }
