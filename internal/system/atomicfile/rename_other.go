//go:build !windows

package atomicfile

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"syscall"
)

func rename(from, to string) error { return os.Rename(from, to) }

// SyncDir makes a rename or a deletion in dir durable. It does nothing in a directory without read permission, or on
// a file system that cannot sync directories (fsync(2), EINVAL).
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err == nil {
		err = cmp.Or(d.Sync(), d.Close())
	}
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}
