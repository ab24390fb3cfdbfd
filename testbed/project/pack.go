// Package project makes and reads the snapshot of a project directory, which is a tar archive.
package project

import (
	"archive/tar"
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// MaxFiles is how many files, directories and links a snapshot may have.
const MaxFiles = 200_000

// ErrTooLarge says that a project exceeds its limit of size, or MaxFiles.
var ErrTooLarge = errors.New("the project is too large")

// Source is a project directory.
type Source struct {
	Dir     string
	MaxSize int64 // bytes
	// Skip reports whether an entry is left out. It gets a path below Dir, with slashes. The content of a skipped directory
	// is still examined, and the directory is included if any of its content is.
	Skip func(name string) bool
	// Prune reports whether a directory is left out with all its content. It gets the same kind of path as Skip.
	Prune func(name string) bool
}

// List returns the files, directories and symbolic links of the snapshot. It leaves out sockets, pipes and devices.
func (s Source) List() (names []string, _ error) {
	var total int64
	sizes := map[string]int64{} // the total size below each top-level entry of Dir
	// parents has the skipped directories above the current entry that are not in names yet. They are added together with
	// the first entry below them that is not skipped.
	var parents []string
	err := filepath.WalkDir(s.Dir, func(file string, entry fs.DirEntry, err error) error {
		relative, _ := filepath.Rel(s.Dir, file) // file begins with Dir
		name := filepath.ToSlash(relative)
		// Forget the skipped directories that the walk has left.
		parents = slices.DeleteFunc(parents, func(dir string) bool { return !strings.HasPrefix(name, dir+"/") })
		switch {
		case err != nil || name == ".":
			return err
		case entry.Type()&^(fs.ModeDir|fs.ModeSymlink) != 0: // a socket, a pipe or a device
			return nil
		case entry.IsDir() && s.Prune(name):
			return fs.SkipDir
		case entry.IsDir() && s.Skip(name):
			parents = append(parents, name)
			return nil
		case s.Skip(name):
			return nil
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		// The mode is checked here because opening the file need not fail: in its user namespace, this process could read
		// the file despite the mode.
		if info.Mode()&0o400 == 0 {
			return fmt.Errorf("%s has the mode %03o, which forbids its owner to read it: %w", name, info.Mode().Perm(), fs.ErrPermission)
		}
		if info.Mode().IsRegular() {
			top, _, _ := strings.Cut(name, "/")
			sizes[top] += info.Size()
			total += info.Size()
		}
		names = append(append(names, parents...), name)
		parents = nil
		if len(names) > MaxFiles {
			return fmt.Errorf("%w: it has more than %d files", ErrTooLarge, MaxFiles)
		}
		return nil
	})
	if err == nil && total > s.MaxSize {
		err = fmt.Errorf("%w: it has %d MiB, and the limit is %d MiB; the largest parts are %s", ErrTooLarge, total>>20,
			s.MaxSize>>20, largest(sizes))
	}
	return names, err
}

// largest names the largest entries with their sizes, for an error message.
func largest(sizes map[string]int64) string {
	names := slices.SortedFunc(maps.Keys(sizes), func(a, b string) int { return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b)) })
	for i, name := range names {
		names[i] = fmt.Sprintf("%s (%d MiB)", name, sizes[name]>>20)
	}
	return textfmt.Abbreviate(names, 3, ", ", " and ")
}

// Pack writes the snapshot. The snapshot has only the metadata that Unpack restores: the modes of a writable copy, and the
// times of regular files. A project and its unpacked copy therefore give the same bytes.
func (s Source) Pack(out io.Writer) error {
	names, err := s.List()
	if err != nil {
		return err
	}
	buffered := bufio.NewWriterSize(out, bufferSize)
	w := tar.NewWriter(buffered)
	buffer := make([]byte, bufferSize)
	for _, name := range names {
		if err := pack(w, name, filepath.Join(s.Dir, name), buffer); err != nil {
			return err
		}
	}
	return errors.Join(w.Close(), buffered.Flush())
}

const bufferSize = 256 << 10

// nonblocking has no effect on a regular file. Without the flag, package os makes four more system calls for each file.
const nonblocking = syscall.O_NONBLOCK

// pack writes one file, directory or symbolic link to the archive, under the given name.
func pack(w *tar.Writer, name, file string, buffer []byte) error {
	info, err := os.Lstat(file)
	if err != nil {
		return err
	}
	h := &tar.Header{Name: name, Mode: int64(writable(info.Mode()))}
	switch {
	case info.IsDir():
		h.Typeflag = tar.TypeDir
		return w.WriteHeader(h)
	case !info.Mode().IsRegular():
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = os.Readlink(file); err != nil {
			return err
		}
		return w.WriteHeader(h)
	}
	f, err := os.OpenFile(file, os.O_RDONLY|nonblocking, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	h.Size = info.Size()
	// Python compares the whole seconds of a source file's time with those in its .pyc file. Package tar would round the
	// time, possibly up to the next second, so it is truncated here.
	h.ModTime = info.ModTime().Truncate(time.Second)
	if err := w.WriteHeader(h); err != nil {
		return err
	}
	n, err := io.CopyBuffer(w, io.LimitReader(f, h.Size), buffer) // a log may grow meanwhile
	if err == nil && n < h.Size {
		err = fmt.Errorf("%s shrank while it was read", file)
	}
	return err
}
