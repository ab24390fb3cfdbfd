package udp

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
)

func TestOpenUnderstandsTheCodesOfWinsock(t *testing.T) {
	for _, c := range []struct {
		name  string
		code  syscall.Errno // of the first socket of IPv6
		port  uint16
		tries int
		want  error
	}{
		{"a chosen port is in use", 10048, 0, 2, nil},
		{"a chosen port is exclusive", 10013, 0, 2, nil},
		{"no IPv6", 10047, 0, 1, nil},
		{"the configured port is in use", 10048, 1, 1, syscall.EADDRINUSE},
		{"another error", 10055, 0, 1, syscall.Errno(10055)},
	} {
		tries := 0
		conn, err := openConn(func(network string, _ netip.AddrPort) (*net.UDPConn, error) {
			if network == "udp4" {
				tries++
				return listen(network, netip.MustParseAddrPort("127.0.0.1:0"))
			}
			if tries > 1 {
				return nil, syscall.EAFNOSUPPORT
			}
			return nil, &net.OpError{Op: "listen", Err: os.NewSyscallError("bind", c.code)}
		}, netip.AddrPortFrom(netip.Addr{}, c.port), &Config{})
		if !errors.Is(err, c.want) || tries != c.tries {
			t.Errorf("%s: got %v after %d tries, want %v after %d", c.name, err, tries, c.want, c.tries)
		}
		if err == nil {
			_ = conn.Close()
		}
	}
}
