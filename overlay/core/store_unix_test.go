//go:build unix

package core

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestKeysOnAVolumeWithFSGroup(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "kubernetes.invalid")
	type volume struct {
		name      string
		dir, file fs.FileMode
		gid       int
		want      error
	}
	own := os.Getegid()
	volumes := []volume{
		{"as the kubelet leaves it", fs.ModeSetgid | 0o770, 0o660, own, nil},
		{"in the root of an emptyDir", fs.ModeSetgid | 0o777, 0o660, own, nil},
		{"readable by all before", fs.ModeSetgid | 0o770, 0o664, own, ErrStateExposed},
		{"chmod g+r", fs.ModeSetgid | 0o770, 0o640, own, ErrStateExposed},
		{"chmod g+rw", 0o770, 0o660, own, ErrStateExposed},
	}
	if os.Geteuid() == 0 { // only root can give a file to such a group
		volumes = append(volumes, volume{"a group that the process is not in", fs.ModeSetgid | 0o770, 0o660, 54321, ErrStateExposed})
	}
	for _, v := range volumes {
		store := OpenDir(t.TempDir())
		key := filepath.Join(store.Dir(), "a.key")
		err := errors.Join(store.Save("a.key", nil), os.Chown(store.Dir(), -1, v.gid), os.Chown(key, -1, v.gid), os.Chmod(store.Dir(), v.dir), os.Chmod(key, v.file))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := store.Load("a.key"); !errors.Is(err, v.want) {
			t.Errorf("%s: got %v, want %v", v.name, err, v.want)
		}
		want := v.file
		if v.want == nil {
			want = 0o600
		}
		if info, err := os.Stat(key); err != nil || info.Mode() != want {
			t.Errorf("%s: the key is now %v, %v, want mode %v", v.name, info, err, want)
		}
	}
}

func TestGroupOfTheHostIsSharedOutsideAPod(t *testing.T) {
	const system, unnamed = 1, 54321 // group 1 is daemon or bin
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	if !isSharedGroup(system) || isSharedGroup(unnamed) {
		t.Errorf("shared: group %d %v, group %d %v; want true and false", system, isSharedGroup(system), unnamed, isSharedGroup(unnamed))
	}
	t.Setenv("KUBERNETES_SERVICE_HOST", "kubernetes.invalid")
	if isSharedGroup(system) {
		t.Errorf("group %d is shared in a pod", system)
	}
}

// A duplicate of the descriptor stands for the copy that a child process holds until its exec.
func TestUnlockWorksWhileAChildProcessHasTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	for range 2 {
		f, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		inherited, errDup := syscall.Dup(int(f.Fd()))
		defer syscall.Close(inherited)
		unlock, errLock := lockFile(f)
		if err := errors.Join(errDup, errLock, unlock()); err != nil {
			t.Fatal(err)
		}
	}
}
