package hostnet

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// store keeps the journal in a file. Saving is atomic and durable: after it
// returns nil the new content survives a power cut, after an error the old one
// is still there.
type store struct {
	path string
}

// load reads the journal, and returns nil if the file or its directory is missing. It refuses a file
// that another user could have written or put there.
func (s store) load() (*journal, error) {
	if err := checkDirectory(filepath.Dir(s.path)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	// O_NOFOLLOW refuses a symbolic link, and O_NONBLOCK keeps a FIFO at this path from blocking the call.
	f, err := os.OpenFile(s.path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if errors.Is(err, unix.ELOOP) {
		return nil, s.unusable(errors.New("is a symbolic link"))
	}
	if err != nil {
		return nil, fmt.Errorf("read journal: %w", err)
	}
	defer func() { _ = f.Close() }() // read only, nothing can be lost
	if err := checkFile(f); err != nil {
		return nil, s.unusable(err)
	}
	data, err := io.ReadAll(io.LimitReader(f, journalLimit+1))
	if err != nil {
		return nil, fmt.Errorf("read journal: %w", err)
	}
	j, err := decodeJournal(data)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w: %w", ErrJournal, s.path, errDamaged, err)
	}
	return j, nil
}

var errDamaged = errors.New("the file is damaged")

// isDiskFault reports whether an error of a store means a damaged file, or a full, read-only or failing disk.
func isDiskFault(err error) bool {
	faults := []error{errDamaged, unix.ENOSPC, unix.EDQUOT, unix.EROFS, unix.EIO}
	return slices.ContainsFunc(faults, func(fault error) bool { return errors.Is(err, fault) })
}

// unusable returns an ErrJournal that tells the operator what to do about an untrusted file.
func (s store) unusable(why error) error {
	return fmt.Errorf("%w: %s: %w; it lists network settings to be restored: "+
		"compare them with sysctl, then remove the file", ErrJournal, s.path, why)
}

// checkFile accepts only a regular file that no user but root or the user of this process can write.
func checkFile(f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	switch {
	case !info.Mode().IsRegular():
		return errors.New("is not a regular file")
	case info.Mode().Perm()&0o022 != 0:
		return fmt.Errorf("may be written by others (mode %#o)", info.Mode().Perm())
	case !ok, st.Uid != 0 && int(st.Uid) != os.Geteuid():
		return errors.New("belongs to another user")
	}
	return nil
}

// checkDirectory refuses a directory in which others may replace our files: it is writable by its group or by all users,
// and lacks the sticky bit.
func checkDirectory(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("journal directory: %w", err)
	}
	if info.Mode().Perm()&0o022 != 0 && info.Mode()&fs.ModeSticky == 0 {
		return fmt.Errorf("%w: directory %s may be written by others (mode %#o): chmod go-w it",
			ErrJournal, dir, info.Mode().Perm())
	}
	return nil
}

// save replaces the journal file. If the journal is empty, save removes the file.
func (s store) save(j *journal) error {
	if j.empty() {
		return s.remove()
	}
	if err := atomicfile.WriteSole(s.path, j.encode(), 0o600); err != nil {
		return fmt.Errorf("write journal: %w", err)
	}
	return nil
}

// remove deletes the journal and what an interrupted save left.
func (s store) remove() error {
	removed := false
	for _, path := range []string{s.path + ".new", s.path} {
		switch err := os.Remove(path); {
		case err == nil:
			removed = true
		case !errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("remove journal: %w", err)
		}
	}
	if !removed {
		return nil
	}
	if err := atomicfile.SyncDir(filepath.Dir(s.path)); err != nil {
		return fmt.Errorf("sync journal directory: %w", err)
	}
	return nil
}
