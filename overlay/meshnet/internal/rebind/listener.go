package rebind

import (
	"net"
	"time"
)

// tcpListener is a listener of a Stack.
type tcpListener interface {
	net.Listener
	SetDeadline(time.Time) error
}

// listener is a tcpListener that moves from stack to stack. Addr returns its address on the current stack.
type listener struct{ socket[tcpListener] }

// Listen is Stack.Listen for a listener that moves with the set. Between two stacks, its Accept waits.
func (s *Set) Listen(network, address string) (net.Listener, error) {
	bind := func(stack Stack, address string) (tcpListener, net.Addr, error) {
		bound, err := stack.Listen(network, address)
		if err != nil {
			return nil, nil, err
		}
		return bound.(tcpListener), bound.Addr(), nil
	}
	l := &listener{socket[tcpListener]{set: s, network: network, bind: bind}}
	if err := l.open(address); err != nil {
		return nil, err
	}
	return l, nil
}

func (l *listener) Accept() (conn net.Conn, err error) {
	err = l.read("accept", func(current tcpListener) (err error) {
		conn, err = current.Accept()
		return err
	})
	return conn, err
}

func (l *listener) Addr() net.Addr { return l.state().local }

func (l *listener) SetDeadline(t time.Time) error {
	return l.setReadDeadline(t, tcpListener.SetDeadline)
}
