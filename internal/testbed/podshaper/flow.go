//go:build linux

package podshaper

import (
	"encoding/binary"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// From the headers of RFC 791 and RFC 8200.
const (
	fragmentOffset = 0x1fff
	sourceOffset4  = 12
	sourceOffset6  = 8
)

// flow identifies the packets of one direction of a connection. Without ports, its protocol is 0.
type flow struct {
	from, to netip.AddrPort
	protocol uint8
}

// header is what the shaper reads of a packet.
type header struct {
	flow
	syn bool // the packet is a TCP segment with the SYN flag
}

// parseHeader reads the flow of a packet from its first bytes. If b begins with no IPv4 or IPv6 header, ok is false.
// Only TCP, UDP and SCTP have ports, and of a fragmented packet only the first fragment has them.
func parseHeader(b []byte) (h header, ok bool) {
	var from, to netip.Addr
	var protocol uint8
	switch {
	case len(b) >= 20 && b[0]>>4 == 4:
		from, to = netip.AddrFrom4([4]byte(b[sourceOffset4:])), netip.AddrFrom4([4]byte(b[sourceOffset4+4:]))
		if binary.BigEndian.Uint16(b[6:])&fragmentOffset == 0 {
			protocol = b[9]
		}
		headerLength := 4 * int(b[0]&15)
		b = b[min(len(b), headerLength):]
	case len(b) >= 40 && b[0]>>4 == 6:
		from, to = netip.AddrFrom16([16]byte(b[sourceOffset6:])), netip.AddrFrom16([16]byte(b[sourceOffset6+16:]))
		protocol = b[6]
		b = b[40:]
		isFirstFragment := protocol == unix.IPPROTO_FRAGMENT && len(b) >= 8 && binary.BigEndian.Uint16(b[2:])>>3 == 0
		if isFirstFragment { // the transport header follows the Fragment header
			protocol = b[0]
			b = b[8:]
		}
	default:
		return h, false
	}
	// From here on, b is the payload of the IP packet.
	h.from, h.to = netip.AddrPortFrom(from, 0), netip.AddrPortFrom(to, 0)
	hasPorts := protocol == unix.IPPROTO_TCP || protocol == unix.IPPROTO_UDP || protocol == unix.IPPROTO_SCTP
	if hasPorts && len(b) >= 4 {
		const tcpFlagsOffset, flagSYN = 13, 2
		h.from = netip.AddrPortFrom(from, binary.BigEndian.Uint16(b))
		h.to = netip.AddrPortFrom(to, binary.BigEndian.Uint16(b[2:]))
		h.protocol = protocol
		h.syn = protocol == unix.IPPROTO_TCP && len(b) > tcpFlagsOffset && b[tcpFlagsOffset]&flagSYN != 0
	}
	return h, true
}

// The cache of backends is cleared after backendLifetime, or when it has maxBackends entries.
const (
	backendLifetime = 10 * time.Second
	maxBackends     = 4096
)

// backends finds the pod that has sent a reply from the address of a Service. kube-proxy has rewritten the source of
// such a packet, and the node's conntrack table has the real one.
type backends struct {
	conntrack *conntrack
	cache     map[flow]netip.Addr
	// last has the most recent backend of each Service. It serves for packets without ports: later fragments and ICMP errors.
	last    map[netip.Addr]netip.Addr
	cleared time.Time // when both maps were last cleared
}

// openBackends uses the conntrack table of the calling thread's namespace.
func openBackends() (*backends, error) {
	conn, err := openConntrack()
	return &backends{conntrack: conn, cache: make(map[flow]netip.Addr), last: make(map[netip.Addr]netip.Addr)}, err
}

// sender returns the backend that has sent a packet from a Service's address, or the zero address if it is unknown.
func (b *backends) sender(h header, now time.Time) netip.Addr {
	if h.protocol == 0 {
		return b.last[h.from.Addr()]
	}
	if now.Sub(b.cleared) > backendLifetime || len(b.cache) >= maxBackends {
		clear(b.cache)
		clear(b.last)
		b.cleared = now
	}
	backend, ok := b.cache[h.flow]
	if !ok || h.syn { // a new connection with the same ports may have another backend
		source, err := b.conntrack.replySource(h.protocol, h.to, h.from)
		if err == nil { // a TCP reset may have removed the entry
			backend = source
			b.cache[h.flow], b.last[h.from.Addr()] = backend, backend
		}
	}
	return backend
}

func (b *backends) close() error { return b.conntrack.close() }
