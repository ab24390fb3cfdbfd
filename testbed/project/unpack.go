package project

import (
	"archive/tar"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
)

// Target says where and how Unpack writes the files.
type Target struct {
	Dir     string
	MaxSize int64 // bytes
	Shared  bool  // every user can read and write the files
}

// Unpack writes the files of a snapshot, which may come from another person. It writes nothing outside the target.
func Unpack(snapshot io.Reader, to Target) (Index, error) {
	root, err := os.OpenRoot(to.Dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	u := unpacker{root: root, shared: to.Shared}
	defer u.leave()
	return read(snapshot, to.MaxSize, u.write)
}

// unpacker keeps the directory of the last entry open, because os.Root opens each element of a path for each operation.
type unpacker struct {
	root   *os.Root
	shared bool

	dir     *os.Root // nil before the first entry
	dirName string
}

// enter makes u.dir the directory with this path below the root.
func (u *unpacker) enter(name string) (err error) {
	if u.dir != nil && name == u.dirName {
		return nil
	}
	u.leave()
	u.dirName = name
	u.dir, err = u.root.OpenRoot(name)
	return err
}

// leave closes u.dir.
func (u *unpacker) leave() {
	if u.dir != nil {
		_ = u.dir.Close() // a directory has nothing to flush
	}
}

// write creates the file, directory or symbolic link of one entry.
func (u *unpacker) write(h *tar.Header, _ File, content io.Reader) error {
	if err := u.enter(path.Dir(h.Name)); err != nil {
		return err
	}
	name := path.Base(h.Name)
	mode := writable(h.FileInfo().Mode())
	if u.shared { // the group and the others get the permissions of the owner
		owner := mode >> 6
		mode |= owner<<3 | owner
	}
	switch h.Typeflag {
	case tar.TypeDir:
		return errors.Join(u.dir.MkdirAll(name, mode), u.dir.Chmod(name, mode))
	case tar.TypeSymlink:
		_ = u.dir.Remove(name) // the link exists only if an init container runs for a second time
		return u.dir.Symlink(h.Linkname, name)
	}
	out, err := u.dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC|nonblocking, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(struct{ io.Writer }{out}, content) // File.ReadFrom would allocate a buffer for each file
	return errors.Join(err, out.Chmod(mode), out.Close(), u.dir.Chtimes(name, h.ModTime, h.ModTime))
}

// writable returns the permissions that an entry has in a copy.
func writable(mode fs.FileMode) fs.FileMode {
	if mode.IsDir() {
		return mode.Perm() | 0o700
	}
	return mode.Perm() | 0o600
}
