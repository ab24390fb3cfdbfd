package udp

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"syscall"
)

// Files holds sockets across a restart of the process. The port then stays open, and the datagrams that arrive meanwhile
// wait in the socket's buffer. *fdset.Set implements it.
type Files interface {
	// Get returns a copy of a descriptor, or fs.ErrNotExist.
	Get(name string) (int, error)
	PutConn(name string, c syscall.Conn) error
}

func inheritingOpener(files Files) opener {
	return func(network string, local netip.AddrPort) (*net.UDPConn, error) {
		return inheritOrListen(files, network, local)
	}
}

// inheritOrListen returns the socket that files has for the port. Without such a socket, it opens a new socket and
// adds that socket to files.
func inheritOrListen(files Files, network string, local netip.AddrPort) (*net.UDPConn, error) {
	if files == nil || local.Port() == 0 {
		return listen(network, local)
	}
	name := fmt.Sprintf("%s-%d", network, local.Port())
	fd, err := files.Get(name)
	var c *net.UDPConn
	switch {
	case err == nil:
		return inherit(os.NewFile(uintptr(fd), name), network)
	case errors.Is(err, fs.ErrNotExist):
		c, err = listen(network, local)
	}
	if err != nil {
		return nil, err
	}
	if err := files.PutConn(name, c); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// inherit closes f and returns its socket. It sets the socket options again, because the previous process may have been
// another release.
func inherit(f *os.File, network string) (*net.UDPConn, error) {
	defer func() { _ = f.Close() }() // the connection has a copy
	pc, err := net.FilePacketConn(f)
	if err != nil {
		return nil, err
	}
	c, ok := pc.(*net.UDPConn)
	if !ok {
		return nil, errors.Join(fmt.Errorf("inherited descriptor %s is not a UDP socket", f.Name()), pc.Close())
	}
	raw, err := c.SyscallConn()
	if err == nil {
		err = controlSocket(network, "", raw)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}
