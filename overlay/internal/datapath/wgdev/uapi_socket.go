package wgdev

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

// uapiDir is where wg(8) looks for devices that are not the kernel's.
const uapiDir = "/var/run/wireguard"

// Limits of the UAPI socket. Only root can connect, so they guard against hung clients, not against
// attackers.
const (
	uapiClients = 16               // at the same time; more wait in the kernel's queue
	uapiIdle    = 10 * time.Second // for a request to be complete, and for its answer to be read
	uapiRequest = 1 << 20          // bytes that one connection may send: a "set" of wg(8) for thousands of peers
	uapiLine    = 4096             // bytes of one line; the longest in the protocol is below 200
)

// errnoEPERM is EPERM as wg(8) expects it. It is negative, like wireguard-go's error codes (ipc.IpcErrorInvalid …).
const errnoEPERM = -1

// uapiServer serves the state of a device to wg(8). It is read-only, because the gateway derives the configuration from
// what the members of the mesh announce, and a manual change would make the device diverge from that.
//
// A request is the line "get=1" or "set=1", further lines, and an empty line. An answer ends with "errno=N" and an empty line.
type uapiServer struct {
	listener net.Listener
	get      func(io.Writer) error // writes the state of the device
	remove   func() error          // unlinks the socket
	clients  sync.WaitGroup
	slots    chan struct{} // holds a token for each client, and one for the pending Accept

	mu     sync.Mutex // guards the two below
	conns  map[net.Conn]bool
	closed bool
}

func newUAPIServer(l net.Listener, get func(io.Writer) error, remove func() error) *uapiServer {
	return &uapiServer{
		listener: l,
		get:      get,
		remove:   remove,
		slots:    make(chan struct{}, uapiClients),
		conns:    make(map[net.Conn]bool),
	}
}

// run accepts clients until close, and returns when the last has gone.
func (c *uapiServer) run() {
	defer c.clients.Wait()
	for {
		c.slots <- struct{}{} // released by every client
		conn, err := c.listener.Accept()
		if err != nil {
			var temporary interface{ Temporary() bool }
			if errors.As(err, &temporary) && temporary.Temporary() && c.pause() {
				<-c.slots
				continue
			}
			return
		}
		if !c.register(conn) {
			_ = conn.Close() // we are closing
			return
		}
		// Ends when the client disconnects or times out, or at close.
		c.clients.Go(func() {
			defer func() { <-c.slots }()
			defer c.forget(conn)
			c.serve(conn)
		})
	}
}

// pause lets a shortage of file descriptors pass. It reports whether to go on.
func (c *uapiServer) pause() bool {
	time.Sleep(100 * time.Millisecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.closed
}

// register remembers a client, so that close can disconnect it. It reports false if the server is closed.
func (c *uapiServer) register(conn net.Conn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.conns[conn] = true
	return true
}

func (c *uapiServer) forget(conn net.Conn) {
	c.mu.Lock()
	delete(c.conns, conn)
	c.mu.Unlock()
	_ = conn.Close() // the client has its answer or never will
}

// serve answers the requests of one client.
func (c *uapiServer) serve(conn net.Conn) {
	in := bufio.NewReaderSize(io.LimitReader(conn, uapiRequest), uapiLine)
	for {
		if err := conn.SetDeadline(time.Now().Add(uapiIdle)); err != nil {
			return
		}
		op, err := in.ReadSlice('\n')
		if err != nil {
			return
		}
		change := string(op) == "set=1\n"
		if !change && string(op) != "get=1\n" {
			return
		}
		if err := skipRequest(in); err != nil {
			return
		}
		if err := c.answer(conn, change); err != nil {
			return
		}
	}
}

// answer refuses a "set" and answers a "get".
func (c *uapiServer) answer(conn net.Conn, change bool) error {
	out := bufio.NewWriter(conn)
	errno := 0
	if change {
		errno = errnoEPERM
	} else if err := c.get(out); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(out, "errno=%d\n\n", errno); err != nil {
		return err
	}
	return out.Flush()
}

// skipRequest discards input up to the empty line that ends a request.
func skipRequest(in *bufio.Reader) error {
	for {
		line, err := in.ReadSlice('\n')
		if err != nil {
			return err // a line that is too long included
		}
		if len(line) == 1 {
			return nil
		}
	}
}

// close ends run and all clients, and unlinks the socket. A client that is blocked on the device ends
// when the device is closed.
func (c *uapiServer) close() error {
	c.mu.Lock()
	c.closed = true
	for conn := range c.conns {
		_ = conn.Close() // a request in progress gets no answer
	}
	c.mu.Unlock()
	// A run that waits for a free slot gets one from the clients that end now.
	return errors.Join(c.remove(), c.listener.Close())
}

// RemoveControlSocket deletes the socket for wg(8) that a killed process left for an interface. A socket on which a
// process still listens stays.
func RemoveControlSocket(name string) error {
	path := filepath.Join(uapiDir, name+".sock")
	conn, err := net.Dial("unix", path)
	switch {
	case err == nil:
		return conn.Close()
	case errors.Is(err, syscall.ECONNREFUSED):
		return os.Remove(path)
	}
	return nil
}
