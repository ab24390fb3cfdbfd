// Package atomicfile replaces files atomically and durably: after an error, a crash or a power failure, a file has
// either its old or its new content.
package atomicfile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// Write replaces the file name, or creates it. The file gets exactly mode, whatever the umask is.
// A symbolic link at name is replaced, not followed.
func Write(name string, data []byte, mode fs.FileMode) error {
	return WriteFunc(name, mode, Bytes(data))
}

// WriteFunc is Write for the content that write produces. If the directory is not writable, write is not called.
func WriteFunc(name string, mode fs.FileMode, write func(io.Writer) error) error {
	// The dot hides the file from programs that watch the directory. The shortened name stays within NAME_MAX.
	f, err := os.CreateTemp(filepath.Dir(name), fmt.Sprintf(".%.60s.*", filepath.Base(name)))
	if err != nil {
		return &fs.PathError{Op: "write", Path: name, Err: errors.Unwrap(err)}
	}
	return replace(f, name, mode, write)
}

// WriteSole is Write for a file that has one writer at a time. Its temporary file is always name+".new", so killed
// writers leave at most one file behind, which the next call removes.
func WriteSole(name string, data []byte, mode fs.FileMode) error {
	temporary := name + ".new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) // O_EXCL follows no symbolic link
	if err != nil {
		return err
	}
	return replace(f, name, mode, Bytes(data))
}

// replace fills the temporary file f, gives it the mode, and renames it to name.
func replace(f *os.File, name string, mode fs.FileMode, write func(io.Writer) error) error {
	if err := Stage(f, func(w io.Writer) error {
		if err := write(w); err != nil {
			return err
		}
		// FAT, as on a USB stick, may refuse chmod. That does not matter for mode 0600, with which the file was created.
		err := f.Chmod(mode)
		if mode != 0o600 {
			return err
		}
		return nil
	}); err != nil {
		return err
	}
	return Commit(f.Name(), name)
}

// Bytes returns a function that writes data.
func Bytes(data []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	}
}

// Stage writes, syncs and closes a temporary file, and removes the file after an error. Stage and Commit are the two
// halves of WriteFunc, for callers that create the temporary file themselves.
func Stage(temporary *os.File, write func(io.Writer) error) error {
	err := cmp.Or(write(temporary), temporary.Sync(), temporary.Close())
	if err != nil {
		_ = os.Remove(temporary.Name()) // the first error names the cause
	}
	return err
}

// Commit renames a staged file to name in the same directory, and returns when the rename survives a crash.
// If the rename fails, Commit removes the staged file.
func Commit(temporary, name string) error {
	if err := rename(temporary, name); err != nil {
		_ = os.Remove(temporary) // the first error names the cause
		return err
	}
	return SyncDir(filepath.Dir(name))
}
