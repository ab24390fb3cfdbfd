package netstack

import (
	"context"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// .ci/newer-gvisor tests only this package, so the test of gVisor's forwarders is here.
func TestLANProxyForwardsTCPAndUDP(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		open := func(addr string) *stackDevice {
			s, err := New(1420, []netip.Addr{netip.MustParseAddr(addr)})
			must(err)
			return &stackDevice{s: s}
		}
		client, gateway, link := open("10.0.0.1"), open("10.0.0.2"), wan{rtt: 10 * time.Millisecond, rate: 125e6}
		defer time.Sleep(time.Second) // virtual: packets in flight
		defer client.Close()
		defer gateway.Close()
		go link.forward(client, gateway)
		go link.forward(gateway, client)
		lan := []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}
		must(gateway.s.SetPrefixes(lan, nil))
		stop, err := gateway.s.ProxyLAN(lan, func(context.Context, string, string) (net.Conn, error) {
			near, host := net.Pipe()
			go func() { _, _ = io.Copy(host, host) }() // ends with near
			return near, nil
		})
		must(err)
		defer stop()
		for _, network := range []string{"tcp", "udp"} {
			c, err := client.s.DialContext(t.Context(), network, "192.168.20.5:7")
			must(err)
			must(c.SetDeadline(time.Now().Add(time.Minute)))
			for _, want := range []string{"first", "second"} {
				_, err = io.WriteString(c, want)
				must(err)
				got := make([]byte, len(want))
				if _, err := io.ReadFull(c, got); err != nil || string(got) != want {
					t.Errorf("%s: got %q, %v; want %q", network, got, err, want)
				}
			}
			must(c.Close())
		}
	})
}
