package project

import (
	"archive/tar"
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
)

// Index describes the entries of a snapshot, by their paths.
type Index map[string]File

// File is a file, a directory or a symbolic link.
type File struct {
	Link       string // its target
	Executable bool
	Secret     bool // the name or the content suggests a secret
	content    [sha256.Size]byte
}

// Digest identifies the content of the snapshot, whatever the times of its files are.
func (x Index) Digest() string {
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(x)) {
		fmt.Fprintf(sum, "%q %q %t %x\n", name, x[name].Link, x[name].Executable, x[name].content)
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}

// Changed lists the entries that differ in another snapshot, or that only one of the snapshots has.
func (x Index) Changed(other Index) (names []string) {
	for name, f := range x {
		if theirs, ok := other[name]; !ok || theirs != f {
			names = append(names, name)
		}
	}
	for name := range other {
		if _, ok := x[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Target says where and how Unpack writes the files.
type Target struct {
	Dir     string // empty: Unpack only reads the snapshot
	MaxSize int64  // bytes
	Shared  bool   // every user can read and write the files
}

// Unpack reads a snapshot, which may come from another person. It writes nothing outside the target.
func Unpack(snapshot io.Reader, to Target) (_ Index, err error) {
	var root *os.Root
	if to.Dir != "" {
		if root, err = os.OpenRoot(to.Dir); err != nil {
			return nil, err
		}
		defer root.Close()
	}
	index, left := Index{}, to.MaxSize
	r := tar.NewReader(bufio.NewReader(snapshot))
	content := bufio.NewReaderSize(nil, bufferSize)
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return index, nil
		} else if err != nil {
			return nil, err
		}
		if left -= h.Size; left < 0 || h.Size < 0 || len(index) == MaxFiles {
			return nil, fmt.Errorf("%w: want at most %d MiB and %d files", ErrTooLarge, to.MaxSize>>20, MaxFiles)
		}
		// ValidPath wants UTF-8, and a file's name need not be that.
		if _, twice := index[h.Name]; twice || !fs.ValidPath(strings.ToValidUTF8(h.Name, "_")) || h.Name == "." {
			return nil, fmt.Errorf("the snapshot has %.100q twice, or that is no relative path", h.Name)
		}
		content.Reset(r)
		if index[h.Name], err = to.unpack(root, h, content); err != nil {
			return nil, err
		}
	}
}

func (to Target) unpack(root *os.Root, h *tar.Header, content *bufio.Reader) (f File, err error) {
	mode := fs.FileMode(h.Mode).Perm() | 0o600
	if h.Typeflag == tar.TypeDir {
		mode |= 0o100
	}
	if to.Shared {
		owner := mode >> 6
		mode |= owner<<3 | owner
	}
	switch h.Typeflag {
	case tar.TypeDir:
		if root != nil {
			err = errors.Join(root.MkdirAll(h.Name, mode), root.Chmod(h.Name, mode))
		}
		return f, err
	case tar.TypeSymlink:
		if root != nil {
			_ = root.Remove(h.Name) // an init container may run again
			err = root.Symlink(h.Linkname, h.Name)
		}
		return File{Link: h.Linkname}, err
	case tar.TypeReg:
	default:
		return f, fmt.Errorf("%.100q in the snapshot is no file, directory or symbolic link", h.Name)
	}
	head, _ := content.Peek(secretWindow) // the copy reports an error
	f = File{Executable: mode&0o100 != 0, Secret: looksSecret(h.Name, head)}
	sum := sha256.New()
	if root == nil {
		_, err = io.Copy(sum, content)
	} else {
		err = writeFile(root, h, mode, content, sum)
	}
	sum.Sum(f.content[:0])
	return f, err
}

func writeFile(root *os.Root, h *tar.Header, mode fs.FileMode, content io.Reader, sum io.Writer) error {
	out, err := root.OpenFile(h.Name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.MultiWriter(out, sum), content)
	return errors.Join(err, out.Chmod(mode), out.Close(), root.Chtimes(h.Name, h.ModTime, h.ModTime))
}
