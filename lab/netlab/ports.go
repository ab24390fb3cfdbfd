//go:build linux

package netlab

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// releaseTimeout bounds the time between the fork and the exec of a child process on a busy machine.
	releaseTimeout = 30 * time.Second

	// inodeColumn is the place of the inode in /proc/net/tcp and udp (Linux, Documentation/networking/proc_net_tcp.rst).
	inodeColumn = 9
)

// fixedPorts are the sockets that this program has bound to a port of its choice on a host. Every child process holds a
// copy of them between its fork and its exec, so Close does not free a port at once while parallel tests start programs.
type fixedPorts struct {
	mu      sync.Mutex
	sockets map[string]syscall.RawConn // by inode
}

// bind opens a socket on a host, where the ports that this program has closed are free.
func bind[Socket io.Closer](h *Host, address string, open func() (Socket, error)) (socket Socket, err error) {
	if err = h.ports.awaitRelease(h); err == nil {
		err = h.Do(func() (err error) {
			socket, err = open()
			return err
		})
	}
	if err != nil {
		return socket, fmt.Errorf("listen on %s: %w", h.spec.Name, err)
	}
	if conn, ok := io.Closer(socket).(syscall.Conn); ok {
		if err := h.ports.add(address, conn); err != nil {
			return socket, errors.Join(err, socket.Close())
		}
	}
	return socket, nil
}

// add remembers a socket unless the kernel has chosen its port.
func (p *fixedPorts) add(address string, socket syscall.Conn) error {
	if _, port, _ := net.SplitHostPort(address); port == "" || port == "0" {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	var stat syscall.Stat_t
	if closed := raw.Control(func(fd uintptr) { err = syscall.Fstat(int(fd), &stat) }); closed != nil || err != nil {
		return fmt.Errorf("inode of the socket: %w", errors.Join(closed, err))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sockets == nil {
		p.sockets = make(map[string]syscall.RawConn)
	}
	p.sockets[strconv.FormatUint(stat.Ino, 10)] = raw
	return nil
}

// awaitRelease returns when the kernel has released the sockets that this program has closed.
func (p *fixedPorts) awaitRelease(h *Host) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var closed []string
	for inode, raw := range p.sockets {
		if raw.Control(func(uintptr) {}) != nil {
			closed = append(closed, inode)
			delete(p.sockets, inode)
		}
	}
	if len(closed) == 0 {
		return nil
	}
	return h.Do(func() error {
		for began := time.Now(); hasSocket(closed); time.Sleep(5 * time.Millisecond) {
			if time.Since(began) > releaseTimeout {
				return fmt.Errorf("another process still holds a closed socket (inodes %v)", closed)
			}
		}
		return nil
	})
}

// hasSocket reports whether the network namespace of the calling thread has a socket with one of the inodes.
func hasSocket(inodes []string) bool {
	for _, table := range []string{"tcp", "tcp6", "udp", "udp6"} {
		text, _ := os.ReadFile("/proc/thread-self/net/" + table) // a kernel without IPv6 lacks two tables
		for line := range strings.Lines(string(text)) {
			if columns := strings.Fields(line); len(columns) > inodeColumn && slices.Contains(inodes, columns[inodeColumn]) {
				return true
			}
		}
	}
	return false
}
