package container

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Scratch is the mount point of a tmpfs that only the isolated process sees, which is the process that Isolate starts.
// A directory that this program creates as a mount point would stay behind after a kill. The tmpfs therefore covers a
// directory that every machine has, and in which no user keeps files.
const Scratch = "/sys/bus"

// The environment of the isolated process.
const (
	isolatedVariable = "PLANET_ISOLATED" // see Isolated
	cgroupVariable   = "PLANET_CGROUP"   // see Delegated
	callerVariable   = "PLANET_CALLER"   // see Caller
)

// Isolated reports whether Isolate has started this process.
func Isolated() bool { return os.Getpid() == 1 && os.Getenv(isolatedVariable) != "" }

// Caller returns "UID:GID" of the user who has called Isolate. The isolated process itself has the IDs 0.
func Caller() string { return os.Getenv(callerVariable) }

// Isolate moves the program into new namespaces, and so is called in two processes.
//
// In the first process, Isolate runs the program again with the same arguments, waits, and exits with the same exit code.
// It returns only after a failure. The end of ctx sends the second process SIGTERM.
//
// The second process, the isolated process, reaches the same call. There Isolate mounts Scratch and returns.
func Isolate(ctx context.Context) error {
	if Isolated() {
		return errors.Join(leaveTerminal(), mountPrivate())
	}
	runtime.LockOSThread() // the kernel sends Pdeathsig when the parent thread ends
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = os.Args
	cmd.Env = append(os.Environ(), isolatedVariable+"=1", cgroupVariable+"="+string(delegate(ctx)))
	cmd.Env = append(cmd.Env, fmt.Sprintf("%s=%d:%d", callerVariable, os.Geteuid(), os.Getegid()))
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) }
	// The second process has its own process group, so that Ctrl-C reaches it only once: as SIGTERM from this process.
	cmd.SysProcAttr = separate(&syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID, Pdeathsig: unix.SIGKILL})
	if !privileged() {
		mapUser(cmd.SysProcAttr, User{}) // The calling user becomes root in a new user namespace.
	}
	if err := cmd.Start(); err != nil {
		return forbidden(err)
	}
	if err := cmd.Wait(); cmd.ProcessState == nil || !cmd.ProcessState.Exited() {
		return fmt.Errorf("the process that runs the pods: %w", err)
	}
	os.Exit(cmd.ProcessState.ExitCode())
	return nil
}

// privileged reports whether the process is root and may create mounts and networks, and so needs no user namespace.
func privileged() bool {
	const needed = 1<<unix.CAP_SYS_ADMIN | 1<<unix.CAP_NET_ADMIN
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && os.Geteuid() == 0 && sets[0].Effective&needed == needed
}

// mapUser adds a user namespace in which our own user and group have the IDs of as.
func mapUser(attr *syscall.SysProcAttr, as User) {
	attr.Cloneflags |= unix.CLONE_NEWUSER
	attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: as.UID, HostID: os.Geteuid(), Size: 1}}
	attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: as.GID, HostID: os.Getegid(), Size: 1}}
}

// mountPrivate sets up the mount namespace of the isolated process. Its mounts stop propagating to the host, /proc shows
// the new PID namespace, and Scratch becomes the directory for temporary files.
func mountPrivate() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return forbidden(fmt.Errorf("stop the propagation of mounts: %w", err))
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return forbidden(fmt.Errorf("mount /proc: %w", err))
	}
	if err := unix.Mount("tmpfs", Scratch, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=700"); err != nil {
		return forbidden(fmt.Errorf("mount a tmpfs at %s: %w", Scratch, err))
	}
	return os.Setenv("TMPDIR", Scratch)
}

// forbidden wraps a failure to set up the namespaces, with a hint on how to allow them on this machine.
func forbidden(err error) error {
	program, _ := os.Executable() // only for the hint
	return cli.Hint(fmt.Errorf("create namespaces for the pods: %w", err), howToAllow(os.DirFS("/proc/sys"), program))
}

// howToAllow returns the command that allows user namespaces on a machine with these sysctls.
func howToAllow(sysctls fs.FS, program string) string {
	is := func(name, value string) bool {
		text, _ := fs.ReadFile(sysctls, name) // only some distributions have it
		return strings.TrimSpace(string(text)) == value
	}
	switch {
	case is("user/max_user_namespaces", "0"):
		return "allow user namespaces: sudo sysctl user.max_user_namespaces=15000"
	case is("kernel/unprivileged_userns_clone", "0"):
		return "allow user namespaces: sudo sysctl kernel.unprivileged_userns_clone=1"
	case is("kernel/apparmor_restrict_unprivileged_userns", "1"):
		profile := fmt.Sprintf("abi <abi/4.0>, profile planet %q flags=(unconfined) { userns, }", program)
		return "run the command with sudo, or allow user namespaces for this program: echo " + textfmt.ShellQuote(profile) +
			" | sudo tee /etc/apparmor.d/planet && sudo apparmor_parser -r /etc/apparmor.d/planet"
	}
	return "run the command with sudo; inside Docker, start the container with docker run --privileged"
}

// BindWithoutSymlinks mounts a directory a second time, at a path where the kernel follows none of its symbolic links.
func BindWithoutSymlinks(source, target string) error {
	tree, err := cloneTree(source, unix.MOUNT_ATTR_NOSYMFOLLOW)
	if err != nil {
		return err
	}
	return attach(tree, target)
}
