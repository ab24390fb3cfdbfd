package live

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// control calls f with the descriptor of conn. Unlike File.Fd, it leaves the descriptor in non-blocking mode.
func control(conn syscall.Conn, f func(fd int) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var result error
	err = raw.Control(func(fd uintptr) { result = f(int(fd)) })
	return errors.Join(err, result)
}

// peerUser returns the user ID of the process at the other end, as the user namespace of this process maps it.
func peerUser(conn *net.UnixConn) (user int, _ error) {
	err := control(conn, func(fd int) error {
		credentials, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil {
			user = int(credentials.Uid)
		}
		return err
	})
	return user, err
}

// OpenTerminal returns both ends of a new pseudoterminal (pts(4)).
func OpenTerminal() (master, slave *os.File, err error) {
	if master, err = os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		return nil, nil, err
	}
	err = control(master, func(fd int) error {
		// These two requests are ptsname(3) and unlockpt(3).
		number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
		if err := errors.Join(err, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)); err != nil {
			return err
		}
		slave, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
		return err
	})
	if err != nil {
		return nil, nil, errors.Join(err, master.Close())
	}
	return master, slave, nil
}

// ExecInTerminal is Exec with a pseudoterminal. It puts the user's terminal into raw mode, copies between the two
// terminals, and keeps the size of the pseudoterminal equal to the size of the user's terminal.
func (e Experiment) ExecInTerminal(ctx context.Context, r Request, terminal *os.File, out io.Writer) (Reply, error) {
	master, slave, err := OpenTerminal()
	if err != nil {
		return Reply{}, err
	}
	defer master.Close()
	own := int(terminal.Fd())
	state, err := term.MakeRaw(own)
	if err != nil {
		return Reply{}, errors.Join(err, slave.Close())
	}
	defer func() { _ = term.Restore(own, state) }()
	resize := func() {
		if size, err := unix.IoctlGetWinsize(own, unix.TIOCGWINSZ); err == nil {
			_ = control(master, func(fd int) error { return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, size) }) // the command may have ended
		}
	}
	resize()
	resized := make(chan os.Signal, 1)
	signal.Notify(resized, unix.SIGWINCH)
	defer close(resized)
	defer signal.Stop(resized)
	go func() {
		for range resized {
			resize()
		}
	}()
	go func() { _, _ = io.Copy(master, terminal) }() // until the process ends
	defer relay(out, master)()
	return e.Call(ctx, r, slave, slave, slave)
}
