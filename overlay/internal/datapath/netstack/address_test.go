package netstack

import (
	"net"
	"net/netip"
	"testing"
)

func TestDialDoesNotUseTheAddressOfALANHost(t *testing.T) {
	s, err := New(1420, []netip.Addr{netip.MustParseAddr("fd4c::1")})
	if err != nil {
		t.Fatal(err)
	}
	defer (&stackDevice{s: s}).Close()
	announced := []netip.Prefix{netip.MustParsePrefix("10.99.0.1/32"), netip.MustParsePrefix("192.168.20.0/24"), netip.MustParsePrefix("fd20::/64")}
	if err := s.SetPrefixes(announced, nil); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ host, peer, want string }{
		{"192.168.20.2", "192.168.1.2", "10.99.0.1"},
		{"fd20::2", "fd01::2", "fd4c::1"},
	} {
		host, peer := netip.MustParseAddr(c.host), netip.MustParseAddr(c.peer)
		route, failed := s.stack.FindRoute(nic, stackAddr(host), stackAddr(peer), protocol(host), false) // as a connection to the host holds one
		if failed != nil {
			t.Fatal(failed)
		}
		conn, err := s.DialContext(t.Context(), "udp", net.JoinHostPort(c.peer, "53"))
		route.Release()
		if err != nil {
			t.Fatal(err)
		}
		if got := conn.LocalAddr().(*net.UDPAddr).IP.String(); got != c.want {
			t.Errorf("source address to %s is %s, want %s", c.peer, got, c.want)
		}
		_ = conn.Close()
	}
}
