package teardown

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
)

// Linux sends one ICMP error a second to each address (icmp_ratelimit in ip-sysctl.rst), and the probes and the gossip
// for a silent program compete for that one error. So a check sends many datagrams, for more than two seconds.
const (
	portTimeout = 2500 * time.Millisecond
	portPause   = 25 * time.Millisecond
)

// PortClosed sends keepalives of one byte to an endpoint, and reports whether an answer is "port unreachable".
// Only a connected socket gets that error without privileges (udp(7)), so the gateway's own port cannot do this.
func PortClosed(ctx context.Context, endpoint netip.AddrPort) bool {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(endpoint))
	if err != nil {
		return false
	}
	defer conn.Close()
	keepalive := []byte{0}
	for range portTimeout / portPause {
		if _, err := conn.Write(keepalive); err != nil { // the answer to an earlier datagram, or an error of this host
			return netcopy.IsRefused(err)
		}
		_ = conn.SetReadDeadline(time.Now().Add(portPause)) // the socket is open
		_, err := conn.Read(make([]byte, 1))
		if !errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil {
			return netcopy.IsRefused(err)
		}
	}
	return false
}
