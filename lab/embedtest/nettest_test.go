package embedtest

import (
	"net"
	"testing"

	"golang.org/x/net/nettest"
)

func TestConnPassesNettest(t *testing.T) {
	l, client := mustListen(t)
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		if c1, err = client.DialContext(t.Context(), "tcp", "a:80"); err != nil {
			return nil, nil, nil, err
		}
		c2, err = l.Accept()
		return c1, c2, func() { _, _ = c1.Close(), c2.Close() }, err
	})
}
