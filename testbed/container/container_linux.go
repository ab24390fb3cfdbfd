package container

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Spec describes a container.
type Spec struct {
	Image    string // the directory with the root file system, which the container does not change
	Dir      string // an empty directory for the container's changes
	ReadOnly bool   // the root file system is read-only
	Mounts   []Mount
	Network  string // the file of a network namespace
	Cgroup   Cgroup // may be empty
	Hostname string

	User         User
	Capabilities []string // a subset of DefaultCapabilities; only a container with the user ID 0 gets them
	WorkingDir   string
	Command, Env []string
}

// Mount is a bind mount of a file or a directory.
type Mount struct {
	Source, Target string
	ReadOnly       bool
}

// User has the only user ID and group ID of a container. Outside the container, both are those of the calling user.
type User struct{ UID, GID int }

// Container is a running container.
type Container struct {
	spec Spec
	cmd  *exec.Cmd
}

// Start starts a container in the background, in a process group of its own, with its standard output and error on output.
// It returns once the launcher has executed the container's program. The end of ctx kills the container.
func Start(ctx context.Context, spec Spec, output io.Writer) (*Container, error) {
	cmd, err := startLauncher(ctx, request{Spec: spec}, separate(spec.namespaces()), output, spec.Network)
	if err != nil {
		return nil, err
	}
	return &Container{spec, cmd}, nil
}

// Run runs a container in the foreground, on the user's standard files, and returns its exit code as Wait does.
func Run(ctx context.Context, spec Spec, stdio Stdio) (int, error) {
	attr := spec.namespaces()
	attr.Setsid = true // Only the leader of a session can take a controlling terminal.
	cmd, err := startLauncher(ctx, request{Spec: spec, Stdio: stdio, HasStdio: len(stdio.Files) > 0}, attr, nil, spec.Network)
	if err != nil {
		return 0, err
	}
	return wait(cmd), nil
}

// namespaces returns the attributes that start the launcher in new namespaces. A container whose user or group is not 0
// also gets a user namespace, which maps the calling user to those IDs.
func (s Spec) namespaces() *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC}
	if s.User != (User{}) {
		mapUser(attr, s.User)
		// The launcher is not root in that namespace, but needs these capabilities for its set-up. It drops them afterwards.
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_DAC_OVERRIDE, unix.CAP_SETPCAP}
	}
	return attr
}

// Wait returns the exit code, or 128 plus the number of the signal that ended the program.
func (c *Container) Wait() int { return wait(c.cmd) }

func wait(cmd *exec.Cmd) int {
	_ = cmd.Wait() // ProcessState has the details of a failure.
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return 128 + int(status.Signal())
	}
	return cmd.ProcessState.ExitCode()
}

// Stdio is the user's standard files, for a command of Run or Exec. With the zero value, the command gets none of them.
type Stdio struct {
	Files    []*os.File `json:"-"` // standard input, output and error
	Terminal string     // the value of TERM, if the files are a terminal, which then becomes the controlling terminal
}

// Exec runs another command in the container, and returns its exit code as Wait does. A process with several threads
// cannot join a user namespace, so the command has the container's rights, but the user ID 0.
func (c *Container) Exec(ctx context.Context, command []string, stdio Stdio) (int, error) {
	namespaces := fmt.Sprintf("/proc/%d/ns/", c.cmd.Process.Pid)
	// The launcher starts in the container's other namespaces, and joins the mount namespace itself.
	r := request{Spec: c.spec, Join: namespaces + "mnt", Stdio: stdio, HasStdio: len(stdio.Files) > 0}
	r.Command = command
	cmd, err := startLauncher(ctx, r, &syscall.SysProcAttr{Setsid: true}, nil, c.spec.Network, namespaces+"uts", namespaces+"ipc", namespaces+"pid")
	if err != nil {
		return 0, err
	}
	return wait(cmd), nil
}

// startLauncher starts this program again as the launcher (see Launch), in the existing namespaces of the given files and
// in the new namespaces of attr. It returns when the launcher has executed the container's program, or has failed.
//
// The request may hold Kubernetes Secrets, so it goes to the launcher's standard input and not into an argument. The launcher
// reports a failure through a pipe. A successful exec closes that pipe without a message.
func startLauncher(ctx context.Context, r request, attr *syscall.SysProcAttr, output io.Writer, namespaces ...string) (*exec.Cmd, error) {
	text, _ := json.Marshal(r) // its types cannot fail
	failure, failureWriter, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer failure.Close()
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = []string{Launcher}
	cmd.Env = []string{"GOMAXPROCS=1", "GOGC=off"}
	cmd.Stdin = bytes.NewReader(text)
	cmd.Stdout = output
	cmd.Stderr = output
	cmd.ExtraFiles = append([]*os.File{failureWriter}, r.Files...) // the descriptors 3, and 4 to 6
	cmd.SysProcAttr = attr
	err = OnThread(cmd.Start, namespaces...)
	if err := errors.Join(err, failureWriter.Close()); err != nil {
		return nil, err
	}
	if message, _ := io.ReadAll(failure); len(message) > 0 {
		_ = cmd.Wait() // The message says more than the exit status.
		return nil, errors.New(string(message))
	}
	return cmd, nil
}

// OnThread calls f on a thread that has joined the namespaces of these files. The thread ends afterwards.
func OnThread(f func() error, namespaces ...string) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // Without an unlock, the thread ends with the goroutine.
		for _, file := range namespaces {
			if err := join(file); err != nil {
				result <- err
				return
			}
		}
		result <- f()
	}()
	return <-result
}

func join(namespace string) error {
	f, err := os.Open(namespace)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("setns "+namespace, unix.Setns(int(f.Fd()), 0))
}
