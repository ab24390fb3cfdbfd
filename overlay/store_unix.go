//go:build unix

package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
)

// lockFile takes an exclusive lock, or returns ErrStateInUse. unlock closes f.
func lockFile(f *os.File) (unlock func() error, err error) {
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = ErrStateInUse
	}
	return func() error {
		// Close alone keeps the lock while a child process has a copy of the descriptor, until its exec (flock(2)).
		return errors.Join(syscall.Flock(int(f.Fd()), syscall.LOCK_UN), f.Close())
	}, err
}

// createPrivate creates a file that only this user can read.
func createPrivate(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
}

// checkPrivate returns ErrStateExposed if other users have access to a key file.
func checkPrivate(f *os.File, info fs.FileInfo) error {
	if info.Mode().Perm()&0o077 == 0 {
		return nil
	}
	if !changedByFSGroup(f.Name(), info) {
		return fmt.Errorf("%s has mode %04o, want 0600: %w", f.Name(), info.Mode().Perm(), ErrStateExposed)
	}
	_ = f.Chmod(0o600) // fails if the pod has another user ID than at its last start, and then needs the group's access
	return nil
}

// changedByFSGroup reports whether a file looks as the kubelet leaves it. For a pod with fsGroup, it gives every file
// of a volume to that group and adds mode 0660, sets the setgid bit of every directory, and adds the group to the pod's
// processes (pkg/volume/volume_linux.go in Kubernetes).
func changedByFSGroup(path string, file fs.FileInfo) bool {
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil || file.Mode().Perm() != 0o660 || dir.Mode()&fs.ModeSetgid == 0 {
		return false
	}
	gid := groupOf(file)
	groups, _ := os.Getgroups() // without them the key is refused
	member := gid == os.Getegid() || slices.Contains(groups, gid)
	return member && gid == groupOf(dir) && !sharedGroup(gid)
}

func groupOf(info fs.FileInfo) int {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(stat.Gid)
	}
	return -1
}

// sharedGroup reports whether other users may be in a group, as with a team's directory, which has the same modes as
// a volume. A pod has no other users, and a group of one user has that user's name.
func sharedGroup(gid int) bool {
	if os.Getenv("KUBERNETES_SERVICE_HOST") != "" { // the kubelet sets it in every container
		return false
	}
	group, err := user.LookupGroupId(strconv.Itoa(gid))
	if err != nil {
		return false
	}
	self, err := user.Current()
	return err != nil || self.Username != group.Name
}
