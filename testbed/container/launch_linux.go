package container

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"os/exec"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Launcher is the program name with which Start runs this program. Under that name, main must call Launch at once.
const Launcher = "planet-launcher"

// request tells the launcher what to run. The launcher reads it as JSON from standard input.
type request struct {
	Spec
	Join string // the mount namespace of a running container; empty for a new container
	Stdio
	HasStdio bool // the launcher has Files as its descriptors from 4 on
}

// adoptStdio makes the user's files, which are the descriptors 4 to 6, the launcher's standard files. If they are a
// terminal, that terminal becomes the controlling terminal.
func (r *request) adoptStdio() error {
	const first = 4
	for fd := range 3 {
		if err := unix.Dup3(first+fd, fd, 0); err != nil {
			return os.NewSyscallError("dup3", err)
		}
	}
	if r.Terminal == "" {
		return nil
	}
	r.Env = append(r.Env, "TERM="+r.Terminal)
	return os.NewSyscallError("set the controlling terminal", unix.IoctlSetInt(0, unix.TIOCSCTTY, 0))
}

// Launch sets up a container, and replaces this process by the container's program. It does not return.
func Launch() {
	const failure = 3      // the pipe that Start reads
	runtime.LockOSThread() // namespaces and capabilities belong to a thread
	fmt.Fprint(os.NewFile(failure, "failure"), launch())
	os.Exit(1)
}

// launch reads the request, enters the container's cgroup and root file system, drops the capabilities, and executes the
// container's program. It returns only after a failure.
func launch() error {
	// The program must inherit only the standard files. The user's shell may have passed on other descriptors, too.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return os.NewSyscallError("close_range", err)
	}
	var r request
	if err := json.NewDecoder(os.Stdin).Decode(&r); err != nil {
		return err
	}
	if r.HasStdio {
		if err := r.adoptStdio(); err != nil {
			return err
		}
	}
	unix.Umask(0o022)
	if r.Cgroup != "" {
		// 0 stands for the writing process. In the new cgroup namespace, the container sees its own cgroup as the root.
		if err := errors.Join(r.Cgroup.write("cgroup.procs", "0"), unix.Unshare(unix.CLONE_NEWCGROUP)); err != nil {
			return fmt.Errorf("enter the cgroup: %w", err)
		}
	}
	var err error
	if r.Join != "" {
		err = errors.Join(unix.Unshare(unix.CLONE_FS), join(r.Join)) // setns(2) refuses a thread that shares its root directory
	} else {
		err = errors.Join(unix.Sethostname([]byte(r.Hostname)), r.mountRoot())
	}
	if err != nil {
		return err
	}
	if err := r.dropCapabilities(); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}
	// The working directory must be inside the container, but a path through /proc/self/fd could lead outside.
	// getcwd(2) fails for such a directory, so Getwd serves as the check.
	if err := os.Chdir(r.WorkingDir); err != nil {
		return err
	}
	if _, err := unix.Getwd(); err != nil {
		return fmt.Errorf("working directory %s: %w", r.WorkingDir, err)
	}
	// LookPath must search the container's PATH.
	if err := os.Setenv("PATH", cli.Std{Env: r.Env}.Getenv("PATH")); err != nil {
		return err
	}
	program, err := exec.LookPath(r.Command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) { // The container's PATH may contain relative directories.
		return err
	}
	return fmt.Errorf("exec %s: %w", program, unix.Exec(program, r.Command, r.Env))
}

// capabilities are the defaults of container runtimes, without MKNOD, AUDIT_WRITE and SETFCAP.
var capabilities = map[string]int{
	"CHOWN": unix.CAP_CHOWN, "DAC_OVERRIDE": unix.CAP_DAC_OVERRIDE, "FOWNER": unix.CAP_FOWNER, "FSETID": unix.CAP_FSETID,
	"KILL": unix.CAP_KILL, "NET_BIND_SERVICE": unix.CAP_NET_BIND_SERVICE, "NET_RAW": unix.CAP_NET_RAW,
	"SETGID": unix.CAP_SETGID, "SETPCAP": unix.CAP_SETPCAP, "SETUID": unix.CAP_SETUID, "SYS_CHROOT": unix.CAP_SYS_CHROOT,
}

// DefaultCapabilities returns all capabilities that a container can have.
func DefaultCapabilities() []string { return slices.Sorted(maps.Keys(capabilities)) }

// dropCapabilities reduces the thread's capabilities and its bounding set to s.Capabilities. A user other than 0 keeps no
// capability. dropCapabilities also sets no_new_privs, so that no program regains a capability.
func (s Spec) dropCapabilities() error {
	var keep uint32 // a bit for each capability number
	for _, name := range s.Capabilities {
		if number, known := capabilities[name]; known && s.User.UID == 0 {
			keep |= 1 << number
		}
	}
	for number := range uintptr(64) {
		if keep>>number&1 == 1 {
			continue
		}
		err := unix.Prctl(unix.PR_CAPBSET_DROP, number, 0, 0, 0)
		if err != nil && !errors.Is(err, unix.EINVAL) { // EINVAL means a number beyond the kernel's last capability.
			return err
		}
	}
	sets := [2]unix.CapUserData{{Effective: keep, Permitted: keep}} // the empty inheritable set clears the ambient set
	return errors.Join(
		unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]),
		unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
	)
}
