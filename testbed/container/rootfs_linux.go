package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// mountRoot makes a writable copy of the image the launcher's root file system, and adds the container's bind mounts.
//
// The source of a bind mount is a path of the host, and its target is a path in the image, which may have symbolic links.
// mountRoot therefore opens each source as a detached mount before pivot_root(2), and attaches these mounts afterwards.
// By then the host's files are out of reach, so no symbolic link of the image leads to a file of the host.
func (s Spec) mountRoot() error {
	mounts, err := s.prepareDir()
	if err != nil {
		return err
	}
	trees := make([]int, len(mounts))
	for i, m := range mounts {
		var attributes uint64
		if m.ReadOnly {
			attributes = unix.MOUNT_ATTR_RDONLY
		}
		trees[i], err = cloneTree(m.Source, attributes)
		if err != nil {
			return err
		}
	}
	if err := os.Chdir(s.Dir + "/root"); err != nil {
		return err
	}
	// With "." twice, the old root is mounted on top of the new root, and needs no directory of its own (pivot_root(2)).
	if err := unix.PivotRoot(".", "."); err != nil {
		return os.NewSyscallError("pivot_root", err)
	}
	if err := errors.Join(unix.Unmount(".", unix.MNT_DETACH), os.Chdir("/")); err != nil {
		return fmt.Errorf("unmount the host's root file system: %w", err)
	}
	for i, m := range mounts {
		if err := attach(trees[i], m.Target); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(s.WorkingDir, 0o755); err != nil {
		return err
	}
	if !s.ReadOnly {
		return nil
	}
	return os.NewSyscallError("mount_setattr /", unix.MountSetattr(unix.AT_FDCWD, "/", 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}))
}

// prepareDir creates the container's root file system, /proc and /dev below s.Dir. It returns all bind mounts of the
// container, in the order in which they must be attached.
func (s Spec) prepareDir() ([]Mount, error) {
	for _, name := range []string{"proc", "dev", "dev/pts"} {
		if err := os.Mkdir(filepath.Join(s.Dir, name), 0o755); err != nil {
			return nil, err
		}
	}
	if err := MountCopy(s.Image, s.Dir); err != nil {
		return nil, err
	}
	if err := unix.Mount("proc", s.Dir+"/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return nil, fmt.Errorf("mount /proc: %w", err)
	}
	if err := unix.Mount("devpts", s.Dir+"/dev/pts", "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, "newinstance,ptmxmode=0666"); err != nil {
		return nil, fmt.Errorf("mount /dev/pts: %w", err)
	}
	if err := os.Symlink("pts/ptmx", s.Dir+"/dev/ptmx"); err != nil {
		return nil, err
	}
	for name, target := range map[string]string{"fd": "", "stdin": "/0", "stdout": "/1", "stderr": "/2"} {
		if err := os.Symlink("/proc/self/fd"+target, s.Dir+"/dev/"+name); err != nil {
			return nil, err
		}
	}
	mounts := []Mount{{Source: s.Dir + "/dev", Target: "/dev"}}
	for _, name := range []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"} {
		// ReadOnly protects the mode of the host's device file. Writes to the device still work.
		mounts = append(mounts, Mount{Source: name, Target: name, ReadOnly: true})
	}
	mounts = append(mounts, s.Mounts...)
	if s.Cgroup != "" {
		mounts = append(mounts, Mount{Source: string(s.Cgroup), Target: cgroupRoot, ReadOnly: true})
	}
	slices.SortStableFunc(mounts, func(a, b Mount) int { return cmp.Compare(a.Target, b.Target) }) // parents first
	// /proc is read-only, because under sudo the container's user owns the kernel's settings there.
	// /proc is mounted last, so that the target of no other mount can lead through it.
	return append(mounts, Mount{Source: s.Dir + "/proc", Target: "/proc", ReadOnly: true}), nil
}

// MountCopy mounts a writable copy of a directory at dir/root. The copy is an overlay file system, which keeps the changes
// in dir/upper and leaves the original unchanged.
func MountCopy(original, dir string) error {
	for _, name := range []string{"root", "upper", "work"} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return err
		}
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,userxattr", original, dir)
	if err := unix.Mount("overlay", dir+"/root", "overlay", unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mount an overlay file system: %w", err)
	}
	return nil
}

// cloneTree returns a descriptor of a recursive bind mount of source that is not attached anywhere yet; see attach.
// attributes are MOUNT_ATTR flags, to which cloneTree adds nosuid.
func cloneTree(source string, attributes uint64) (int, error) {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return 0, fmt.Errorf("bind %s: %w", source, err)
	}
	setting := unix.MountAttr{Attr_set: attributes | unix.MOUNT_ATTR_NOSUID, Propagation: unix.MS_PRIVATE}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &setting); err != nil {
		return 0, errors.Join(fmt.Errorf("set the options of the mount %s (needs Linux 5.14): %w", source, err), unix.Close(tree))
	}
	return tree, nil
}

// attach mounts tree, a result of cloneTree, at target, and closes tree. It creates a missing target, as a directory or as
// an empty file to match the source.
func attach(tree int, target string) error {
	source := os.NewFile(uintptr(tree), target)
	defer source.Close()
	info, err := source.Stat()
	if err != nil {
		return err
	}
	if info.IsDir() {
		err = os.MkdirAll(target, 0o755)
	} else if _, missing := os.Lstat(target); missing != nil {
		err = errors.Join(os.MkdirAll(filepath.Dir(target), 0o755), os.WriteFile(target, nil, 0o644))
	}
	flags := unix.MOVE_MOUNT_F_EMPTY_PATH
	if info.IsDir() { // A directory follows a symbolic link at target. A file covers the link itself, which may dangle.
		flags |= unix.MOVE_MOUNT_T_SYMLINKS
	}
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, target, flags)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", target, err)
	}
	return nil
}
