//go:build unix

package core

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

// checkPrivate returns ErrStateExposed if other users have access to a key file. The exception is the group access that
// Kubernetes adds to the files of a volume: checkPrivate accepts that access, and tries to remove it.
func checkPrivate(f *os.File, info fs.FileInfo) error {
	if info.Mode().Perm()&0o077 == 0 { // neither the group nor others have access
		return nil
	}
	if !changedByFSGroup(f.Name(), info) {
		return fmt.Errorf("%s has mode %04o, want 0600: %w", f.Name(), info.Mode().Perm(), ErrStateExposed)
	}
	// Chmod fails if the pod has another user ID than at its last start. The pod then needs the group's access anyway.
	_ = f.Chmod(0o600)
	return nil
}

// changedByFSGroup reports whether a file looks as the kubelet leaves it. For a pod with fsGroup, the kubelet gives every
// file of a volume to that group and adds mode 0660. It also sets the setgid bit of every directory, and adds the group
// to the pod's processes (pkg/volume/volume_linux.go in Kubernetes).
func changedByFSGroup(path string, file fs.FileInfo) bool {
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil || file.Mode().Perm() != 0o660 || dir.Mode()&fs.ModeSetgid == 0 {
		return false
	}
	gid := groupOf(file)
	groups, _ := os.Getgroups() // after an error only the effective group counts, so a key of another group is refused
	member := gid == os.Getegid() || slices.Contains(groups, gid)
	return member && gid == groupOf(dir) && !isSharedGroup(gid)
}

// groupOf returns the group ID of a file, or -1 if it is unknown.
func groupOf(info fs.FileInfo) int {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(stat.Gid)
	}
	return -1
}

// isSharedGroup reports whether other users may be in a group. The directory of a team has the same modes as a Kubernetes
// volume, and only the group tells them apart. A group is not shared within a pod, which has no other users. A private
// group, which has the name of its only user, is not shared either.
func isSharedGroup(gid int) bool {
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
