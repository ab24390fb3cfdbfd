package ctl

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// DefaultDir is the run directory by default.
const DefaultDir = "/run/meshd"

// socketName is the socket's name in the run directory.
const socketName = "meshd.sock"

// maxPath is the longest path of a socket in bytes: sun_path of sockaddr_un
// has 108 with the zero at its end (unix(7)).
const maxPath = 107

// ErrInUse says that another daemon has the run directory.
var ErrInUse = errors.New("run directory is in use by another meshd")

// ErrExposed says that other users could access the socket.
var ErrExposed = errors.New("run directory is open to other users")

// Listen makes the run directory dir (mode 0700) and the socket in it (0600), which exists until the listener is closed.
// It replaces a socket that a killed daemon has left behind. It returns ErrInUse if a process listens on the socket, and
// ErrExposed if other users may enter the directory. Requests wait until the caller serves the listener.
func Listen(dir string) (net.Listener, error) {
	path := filepath.Join(dir, socketName)
	if len(path) > maxPath {
		return nil, fmt.Errorf("control socket %s: path of %d bytes, want at most %d", path, len(path), maxPath)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make run directory: %w", err)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return nil, fmt.Errorf("run directory: %w", err)
	}
	// Windows has no such mode bits. The ACL of the user's profile protects the directory there.
	if perm := info.Mode().Perm(); perm&0o077 != 0 && runtime.GOOS != "windows" {
		return nil, fmt.Errorf("%s has mode %04o, want 0700: %w", dir, perm, ErrExposed)
	}
	// Reuse the lock of a state directory: it is released when the process ends, so two daemons
	// cannot race for the socket.
	unlock, err := core.OpenDir(dir).Lock()
	if errors.Is(err, core.ErrStateInUse) {
		return nil, fmt.Errorf("%s: %w", dir, ErrInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("run directory: %w", err)
	}
	l, err := listen(path)
	if err != nil {
		return nil, errors.Join(err, unlock())
	}
	return &listener{Listener: l, unlock: unlock}, nil
}

// listen binds path after it removed a stale socket.
func listen(path string) (net.Listener, error) {
	if conn, err := net.DialTimeout("unix", path, time.Second); err == nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, ErrInUse), conn.Close())
	}
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist): // there is no stale socket
	case err != nil:
		return nil, fmt.Errorf("control socket: %w", err)
	case info.Mode().Type() != fs.ModeSocket:
		return nil, fmt.Errorf("control socket: %s exists and is not a socket", path)
	default:
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("remove stale control socket: %w", err)
		}
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("control socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("control socket: %w", err), l.Close())
	}
	return l, nil
}

// listener holds the lock of the run directory. Close removes the socket and releases the lock.
type listener struct {
	net.Listener
	unlock func() error
}

func (l *listener) Close() error {
	err := l.Listener.Close()
	if errors.Is(err, net.ErrClosed) {
		return err // a second Close, as by http.Server
	}
	return errors.Join(err, l.unlock())
}
