//go:build !linux

package udp

import (
	"net/netip"
	"testing"
	"time"
)

// setOffload does nothing: there is none.
func setOffload(*Bind, bool) {}

func TestSystemAcceptsTheOptionsOfAProbe(t *testing.T) {
	for _, local := range []string{"127.0.0.1:0", "[::1]:0"} {
		c, err := Listen(netip.MustParseAddrPort(local))
		if err != nil {
			t.Fatal(err)
		}
		defer time.AfterFunc(time.Minute, func() { _ = c.Close() }).Reset(0)
		if err := c.SendWhole(make([]byte, 1200), EndpointOf(c.LocalAddr())); err != nil {
			t.Fatalf("%s: %v", local, err)
		}
		if b, _, err := c.Readers()[0].Next(); len(b) != 1200 {
			t.Errorf("%s: got %d bytes, %v; want 1200", local, len(b), err)
		}
	}
}
