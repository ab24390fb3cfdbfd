// Package rebind keeps listeners and UDP sockets open while the network stack beneath them is replaced, as when an
// ephemeral member (a gateway without lasting state) joins its mesh again and gets new addresses.
//
// The program holds a wrapper around a socket of the current stack. When that stack ends, a blocked read or accept does
// not fail, but waits. The owner of the Set then calls Move, which binds a new socket on the next stack, and the call
// continues on that socket. If no further stack will come, the owner calls End, and the call returns an error.
package rebind

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"
)

// Stack is the part of overlay.Mesh that has sockets. When it ends, calls on its sockets return net.ErrClosed.
type Stack interface {
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
	Addrs() []netip.Addr
}

// Set has the sockets of one member, and moves them to each new stack. It is safe for concurrent use.
type Set struct {
	mu      sync.Mutex // guards the rest, and the fields of the sockets; no call under it blocks
	stack   Stack
	sockets map[mover]struct{} // the open sockets
	err     error              // the cause given to End; nil before that call
}

// mover is a socket of any kind. The caller holds Set.mu.
type mover interface {
	moveLocked(from, to Stack)
	endLocked(error)
}

// NewSet returns a Set that binds its sockets to a stack.
func NewSet(stack Stack) *Set { return &Set{stack: stack, sockets: make(map[mover]struct{})} }

// Move binds all sockets to the same ports of the next stack. A socket that is bound to an address of the last stack gets
// the address at the same position of Addrs. If a socket cannot be bound, its calls return the error.
func (s *Set) Move(next Stack) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for socket := range s.sockets {
		socket.moveLocked(s.stack, next)
	}
	s.stack = next
}

// End records that no further stack will come. Once the current stack has ended, calls on the sockets return cause.
func (s *Set) End(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for socket := range s.sockets {
		socket.endLocked(cause)
	}
	s.err = cause
}

// stackSocket is a socket of one stack.
type stackSocket interface {
	comparable
	io.Closer
}

// socket is what listeners and UDP sockets have in common. It wraps a socket of the current stack, and remembers the
// address and the options, to create an equal socket on the next stack.
type socket[T stackSocket] struct {
	set     *Set
	network string
	bind    func(stack Stack, address string) (T, net.Addr, error)

	current  T                        // the socket on the current stack
	local    net.Addr                 // the address of current
	wildcard string                   // if anyHost is true, the host as the caller wrote it, such as "" or "0.0.0.0"
	anyHost  bool                     // the socket is bound to all addresses
	options  map[string]func(T) error // the setters of the options, by name; they are applied to each new socket
	deadline time.Time                // the read deadline
	changed  chan struct{}            // closed and replaced when current, deadline or err changes
	err      error                    // why the socket has ended permanently; nil while it can move
}

// open binds the first socket.
func (s *socket[T]) open(address string) (err error) {
	s.set.mu.Lock()
	defer s.set.mu.Unlock()
	if s.set.err != nil {
		return &net.OpError{Op: "listen", Net: s.network, Err: s.set.err}
	}
	if s.current, s.local, err = s.bind(s.set.stack, address); err != nil {
		return err
	}
	s.wildcard, _, _ = net.SplitHostPort(address) // fails for the empty address, which bind accepts; the host is then ""
	s.anyHost = s.wildcard == "" || net.ParseIP(s.wildcard).IsUnspecified()
	s.options = make(map[string]func(T) error)
	s.changed = make(chan struct{})
	s.set.sockets[s] = struct{}{}
	return nil
}

// moveLocked replaces the current socket by a socket with the same port and options on the next stack. See Set.Move.
func (s *socket[T]) moveLocked(from, to Stack) {
	host, port, _ := net.SplitHostPort(s.local.String()) // the address of a bound socket has both parts
	// The next stack has other addresses. A socket on the i-th address of the last stack moves to the i-th new address.
	i := slices.IndexFunc(from.Addrs(), func(a netip.Addr) bool { return a.String() == host })
	addrs := to.Addrs()
	if s.anyHost {
		host = s.wildcard
	} else if i >= 0 && i < len(addrs) {
		host = addrs[i].String()
	}
	next, local, err := s.bind(to, net.JoinHostPort(host, port))
	if err != nil {
		s.endLocked(err)
		return
	}
	for _, apply := range s.options {
		_ = apply(next) // fails only if the stack has ended
	}
	_ = s.current.Close() // its stack has ended
	s.current, s.local = next, local
	s.wakeLocked()
}

// endLocked removes the socket from the set, so that it does not move again, and makes waiting calls return cause.
func (s *socket[T]) endLocked(cause error) {
	s.err = cause
	delete(s.set.sockets, s)
	s.wakeLocked()
}

func (s *socket[T]) wakeLocked() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// state returns a snapshot of the socket, so that the caller can block on the current socket without holding the lock.
func (s *socket[T]) state() socket[T] {
	s.set.mu.Lock()
	defer s.set.mu.Unlock()
	return *s
}

// read calls f with the current socket. If that socket's stack has ended, read waits for the next socket and calls f again.
// The read deadline ends the wait.
func (s *socket[T]) read(op string, f func(T) error) error {
	for {
		before := s.state()
		if err := f(before.current); !errors.Is(err, net.ErrClosed) {
			return err
		}
		if before.err != nil {
			return before.opError(op, before.err)
		}
		var expired <-chan time.Time
		if !before.deadline.IsZero() {
			expired = time.After(time.Until(before.deadline))
		}
		select {
		case <-before.changed:
		case <-expired:
			return before.opError(op, os.ErrDeadlineExceeded)
		}
	}
}

// setOption applies an option to the current socket and to all that follow.
func (s *socket[T]) setOption(name string, apply func(T) error) error {
	s.set.mu.Lock()
	defer s.set.mu.Unlock()
	if s.err != nil {
		return s.opError("set", s.err)
	}
	s.options[name] = apply
	_ = apply(s.current) // fails only if the stack has ended
	return nil
}

// setReadDeadline sets the read deadline of the current socket and of later sockets. The deadline also ends the wait in read.
func (s *socket[T]) setReadDeadline(t time.Time, set func(T, time.Time) error) error {
	s.set.mu.Lock()
	s.deadline = t
	s.wakeLocked()
	s.set.mu.Unlock()
	return s.setOption("read deadline", func(current T) error { return set(current, s.deadline) })
}

func (s *socket[T]) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: s.network, Addr: s.local, Err: err}
}

// Close closes the socket permanently, and makes waiting calls return net.ErrClosed.
func (s *socket[T]) Close() error {
	s.set.mu.Lock()
	defer s.set.mu.Unlock()
	s.endLocked(net.ErrClosed)
	return s.current.Close()
}
