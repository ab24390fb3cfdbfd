package container

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// separate gives a child a process group of its own, which the signals of the user's terminal do not reach.
//
// With autogroups, the scheduler shares the CPUs between sessions, and a nice value counts only within a session (sched(7)).
// A session of its own protects the child from busy pods. If the user has set a nice value, the child stays in the user's session.
func separate(attr *syscall.SysProcAttr) *syscall.SysProcAttr {
	const nice0 = 20 // the system call returns 20 minus the nice value (getpriority(2))
	priority, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	attr.Setsid = err != nil || priority == nice0
	attr.Setpgid = !attr.Setsid
	return attr
}

// leaveTerminal gives up the controlling terminal, so that no container inherits the terminal of the user.
func leaveTerminal() error {
	if session, _ := unix.Getsid(0); session == os.Getpid() { // The leader of a new session has no controlling terminal.
		return nil
	}
	terminal, err := os.OpenFile("/dev/tty", os.O_RDONLY|unix.O_NONBLOCK, 0)
	if errors.Is(err, unix.ENXIO) { // The process has no controlling terminal.
		return nil
	}
	if err != nil {
		return err
	}
	defer terminal.Close()
	return os.NewSyscallError("give up the controlling terminal", unix.IoctlSetInt(int(terminal.Fd()), unix.TIOCNOTTY, 0))
}
