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
	syn bool
}

func parseHeader(b []byte) (h header, ok bool) {
	var from, to netip.Addr
	var protocol uint8
	switch {
	case len(b) >= 20 && b[0]>>4 == 4:
		from, to = netip.AddrFrom4([4]byte(b[sourceOffset4:])), netip.AddrFrom4([4]byte(b[sourceOffset4+4:]))
		if binary.BigEndian.Uint16(b[6:])&fragmentOffset == 0 {
			protocol = b[9]
		}
		b = b[min(len(b), 4*int(b[0]&15)):]
	case len(b) >= 40 && b[0]>>4 == 6:
		from, to = netip.AddrFrom16([16]byte(b[sourceOffset6:])), netip.AddrFrom16([16]byte(b[sourceOffset6+16:]))
		protocol, b = b[6], b[40:]
		if protocol == unix.IPPROTO_FRAGMENT && len(b) >= 8 && binary.BigEndian.Uint16(b[2:])>>3 == 0 { // the first
			protocol, b = b[0], b[8:]
		}
	default:
		return h, false
	}
	h.from, h.to = netip.AddrPortFrom(from, 0), netip.AddrPortFrom(to, 0)
	if len(b) >= 4 && (protocol == unix.IPPROTO_TCP || protocol == unix.IPPROTO_UDP || protocol == unix.IPPROTO_SCTP) {
		h.flow = flow{netip.AddrPortFrom(from, binary.BigEndian.Uint16(b)), netip.AddrPortFrom(to, binary.BigEndian.Uint16(b[2:])), protocol}
		h.syn = protocol == unix.IPPROTO_TCP && len(b) > 13 && b[13]&2 != 0
	}
	return h, true
}

const (
	backendLifetime = 10 * time.Second
	maxBackends     = 4096
)

// backends finds the pod that has sent a reply from the address of a Service. kube-proxy has rewritten the source of
// such a packet, and the node's conntrack table has the real one.
type backends struct {
	conntrack *conntrack
	cache     map[flow]netip.Addr
	last      map[netip.Addr]netip.Addr // by Service, for packets without ports: later fragments and ICMP errors
	cleared   time.Time
}

// openBackends uses the conntrack table of the calling thread's namespace.
func openBackends() (*backends, error) {
	conn, err := openConntrack()
	return &backends{conntrack: conn, cache: make(map[flow]netip.Addr), last: make(map[netip.Addr]netip.Addr)}, err
}

// sender returns the backend, or the zero address if it is unknown.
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
