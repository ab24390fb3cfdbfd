package udp

import (
	"cmp"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

const (
	batchSize = conn.IdealBatchSize

	// bufferSize is the size of the socket buffers in bytes, as in wireguard-go.
	bufferSize = 7 << 20
)

// These modes allow fragmentation (ip(7), ipv6(7), ip_sk_use_pmtu and ip6_sk_ignore_df of the kernel).
//
// IPv4 packets leave without DF, as with the kernel's WireGuard, so that routers fragment them and a low-MTU link
// that sends no ICMP is no obstacle. ICMP "fragmentation needed" is ignored, because it is unnecessary and easy to
// spoof. Routers do not fragment IPv6, so this host fragments IPv6 packets to the cached path MTU.
const (
	fragmentV4 = unix.IP_PMTUDISC_OMIT
	fragmentV6 = unix.IPV6_PMTUDISC_DONT
)

// preferPublic is IPV6_PREFER_SRC_PUBLIC of RFC 5014, section 5.
const preferPublic = 0x2

// prepare sets the options of a socket before the socket is bound. It ignores errors of options that only affect
// speed.
func prepare(fd uintptr, v6 bool) error {
	s := int(fd)
	setBuffer(s, unix.SO_RCVBUFFORCE, unix.SO_RCVBUF, memlimit.Scale(bufferSize))
	setBuffer(s, unix.SO_SNDBUFFORCE, unix.SO_SNDBUF, memlimit.Scale(bufferSize))
	if err := prepareSending(s, v6); err != nil {
		return err
	}
	// Ask for the local address and the TOS byte of each received datagram.
	if v6 {
		return errors.Join(
			enable(s, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO),
			enable(s, unix.IPPROTO_IPV6, unix.IPV6_RECVTCLASS),
		)
	}
	return errors.Join(
		enable(s, unix.IPPROTO_IP, unix.IP_PKTINFO),
		enable(s, unix.IPPROTO_IP, unix.IP_RECVTOS),
	)
}

// prepareSending sets the options that send sockets need, too.
func prepareSending(fd int, v6 bool) error {
	if v6 {
		// Prefer a stable source address. A temporary address expires within a day, and is never announced to peers.
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_ADDR_PREFERENCES, preferPublic)
	}
	return allowFragments(uintptr(fd), v6, true)
}

func enable(fd, level, option int) error { return unix.SetsockoptInt(fd, level, option, 1) }

// setBuffer sets the size of a socket buffer. It first tries force, which needs CAP_NET_ADMIN, and then option,
// which the host's limit caps.
func setBuffer(fd, force, option, size int) {
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, force, size) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, size) // the socket works with any size
	}
}

// allowFragments sets whether packets may be fragmented. If not, the kernel refuses a packet that exceeds the MTU
// of the first link, and ignores the cached path MTU.
func allowFragments(fd uintptr, v6, allow bool) error {
	level := unix.IPPROTO_IP
	option := unix.IP_MTU_DISCOVER
	mode := fragmentV4
	if v6 {
		level = unix.IPPROTO_IPV6
		option = unix.IPV6_MTU_DISCOVER
		mode = fragmentV6
	}
	if !allow {
		mode = unix.IP_PMTUDISC_PROBE // the same number for IPv6
	}
	return unix.SetsockoptInt(int(fd), level, option, mode)
}

func setMark(fd uintptr, mark uint32) error {
	return unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, int(mark))
}

// socket is the port in one address family.
type socket struct {
	conn       *net.UDPConn // receives, and sends control datagrams
	raw        syscall.RawConn
	sendSize   int         // the size of conn's send buffer in bytes
	buffers    sendBuffers // the send sockets, for data
	v6         bool
	isData     func([]byte) bool                          // Config.IsData; nil turns the AQM off
	rtt        func([]byte, netip.AddrPort) time.Duration // Config.RTT
	overloads  *atomic.Uint64                             // Config.Overloads
	counters   *counters
	maxSegment int       // the maximum GSO segment size; 0 without GSO
	writers    sync.Pool // of *writer
}

// newSocket turns on the offloads and control messages of a bound socket, as far as the kernel has them. For a socket
// on all addresses, it also opens the send sockets.
func newSocket(c *net.UDPConn, v6 bool, cfg *Config) *socket {
	s := &socket{
		conn:      c,
		v6:        v6,
		isData:    cfg.IsData,
		rtt:       cfg.RTT,
		overloads: cfg.Overloads,
		counters:  cmp.Or(cfg.counters, new(counters)),
	}
	s.writers.New = func() any { return newWriter() }
	s.raw, _ = c.SyscallConn() // fails only for a nil connection
	disabled := offload.Resolve(cfg.Offload)
	_ = s.raw.Control(func(f uintptr) { // fails only for a closed socket
		fd := int(f)
		_, err := unix.GetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT)
		kernelHasGSO := err == nil
		if kernelHasGSO && !disabled.UDPGSO {
			s.maxSegment = maxPayload
		}
		gro := 1
		if disabled.UDPGRO {
			gro = 0
		}
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, gro) // unknown before Linux 5.0
		if s.isData != nil {
			_ = enable(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS) // without timestamps, only the buffer bounds the queue
		}
		_ = enable(fd, unix.SOL_SOCKET, unix.SO_RXQ_OVFL) // only Counters.BufferFull needs it
		s.sendSize, _ = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
		if c.LocalAddr().(*net.UDPAddr).IP.IsUnspecified() {
			s.buffers.all = openSendSockets(fd, s.port(), v6, cfg.FewSockets)
		}
	})
	return s
}

// setMark sets the firewall mark of outgoing datagrams.
func (s *socket) setMark(mark uint32) (err error) {
	controlErr := s.raw.Control(func(fd uintptr) {
		err = setMark(fd, mark)
	})
	if controlErr != nil {
		return controlErr
	}
	return cmp.Or(err, s.buffers.setMark(mark))
}

func (s *socket) close() error {
	s.buffers.close()
	return s.conn.Close()
}

func (s *socket) port() uint16 { return uint16(s.conn.LocalAddr().(*net.UDPAddr).Port) }

// mmsghdr is struct mmsghdr of the kernel: a message header and the number of bytes transferred.
type mmsghdr struct {
	hdr    unix.Msghdr
	length uint32
}

// networkOrder converts a port between host and network byte order.
func networkOrder(port uint16) uint16 {
	var b [2]byte
	binary.BigEndian.PutUint16(b[:], port)
	return binary.NativeEndian.Uint16(b[:])
}
