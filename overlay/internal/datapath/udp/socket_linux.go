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

	"github.com/planetmesh/planetmesh/internal/memlimit"
)

const (
	batchSize = conn.IdealBatchSize

	// bufferSize of the socket in bytes, as the library asks for.
	bufferSize = 7 << 20
)

// Fragmentation modes (ip(7), ipv6(7), ip_sk_use_pmtu and ip6_sk_ignore_df of the kernel).
//
// IPv4 packets leave without DF, as with the kernel's WireGuard, so that routers fragment them and a
// low-MTU link that sends no ICMP is no obstacle. ICMP "fragmentation needed" is ignored: it is not
// needed, and it is easy to spoof. Routers do not fragment IPv6, so there this host does, by the path
// MTU it has learnt.
const (
	cutV4 = unix.IP_PMTUDISC_OMIT
	cutV6 = unix.IPV6_PMTUDISC_DONT
)

// preferPublic is IPV6_PREFER_SRC_PUBLIC of RFC 5014, section 5.
const preferPublic = 0x2

// prepare sets the options of a socket before it is bound. What only makes it
// faster may fail.
func prepare(fd uintptr, v6 bool) error {
	s := int(fd)
	setBuffer(s, unix.SO_RCVBUFFORCE, unix.SO_RCVBUF, memlimit.Scale(bufferSize))
	setBuffer(s, unix.SO_SNDBUFFORCE, unix.SO_SNDBUF, memlimit.Scale(bufferSize))
	if err := prepareSending(s, v6); err != nil {
		return err
	}
	if v6 {
		return errors.Join(enable(s, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO), enable(s, unix.IPPROTO_IPV6, unix.IPV6_RECVTCLASS))
	}
	return errors.Join(enable(s, unix.IPPROTO_IP, unix.IP_PKTINFO), enable(s, unix.IPPROTO_IP, unix.IP_RECVTOS))
}

// prepareSending sets the options that send sockets need, too.
func prepareSending(fd int, v6 bool) error {
	if v6 {
		// A temporary address expires within a day, and is never announced to peers.
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_ADDR_PREFERENCES, preferPublic)
	}
	return allowFragments(uintptr(fd), v6, true)
}

func enable(fd, level, option int) error { return unix.SetsockoptInt(fd, level, option, 1) }

// setBuffer sets the size of a socket buffer: with CAP_NET_ADMIN by the option force, else within the
// limit of the host.
func setBuffer(fd, force, option, size int) {
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, force, size) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, size) // the socket works with any size
	}
}

// allowFragments sets whether packets may be fragmented. If not, the kernel refuses what exceeds the
// MTU of the first link, whatever path MTU it has learnt.
func allowFragments(fd uintptr, v6, may bool) error {
	level, option, mode := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, cutV4
	if v6 {
		level, option, mode = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, cutV6
	}
	if !may {
		mode = unix.IP_PMTUDISC_PROBE // the same number for IPv6
	}
	return unix.SetsockoptInt(int(fd), level, option, mode)
}

func setMark(fd uintptr, mark uint32) error {
	return unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, int(mark))
}

// socket is the port in one address family.
type socket struct {
	conn      *net.UDPConn // receives, and sends control datagrams
	raw       syscall.RawConn
	sendSize  int // of its send buffer in bytes
	buffers   sendBuffers
	v6        bool
	isData    func([]byte) bool // see Config
	rtt       func([]byte, netip.AddrPort) time.Duration
	overloads *atomic.Uint64
	counters  *counters
	longest   int       // segment that the kernel may be asked to cut; 0: it cannot cut
	writers   sync.Pool // of *writer
}

func newSocket(c *net.UDPConn, v6 bool, cfg *Config) *socket {
	s := &socket{conn: c, v6: v6, isData: cfg.IsData, rtt: cfg.RTT, overloads: cfg.Overloads, counters: cmp.Or(cfg.counters, new(counters))}
	s.writers.New = func() any { return newWriter() }
	s.raw, _ = c.SyscallConn() // fails for no connection only
	disabled := cfg.Offload.Resolve()
	_ = s.raw.Control(func(f uintptr) { // closed: nothing is sent any more
		fd, gro := int(f), 1
		if _, err := unix.GetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT); err == nil && !disabled.UDPGSO {
			s.longest = maxPayload
		}
		if disabled.UDPGRO {
			gro = 0
		}
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, gro) // unknown before Linux 5.0
		if s.isData != nil {
			_ = enable(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS) // without it, only the buffer bounds the queue
		}
		_ = enable(fd, unix.SOL_SOCKET, unix.SO_RXQ_OVFL)
		s.sendSize, _ = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
		if c.LocalAddr().(*net.UDPAddr).IP.IsUnspecified() {
			s.buffers.all = openSendSockets(fd, s.port(), v6, cfg.FewSockets)
		}
	})
	return s
}

// setMark marks what is sent with a firewall mark.
func (s *socket) setMark(mark uint32) (err error) {
	if e := s.raw.Control(func(fd uintptr) { err = setMark(fd, mark) }); e != nil {
		return e
	}
	return cmp.Or(err, s.buffers.setMark(mark))
}

func (s *socket) close() error {
	s.buffers.close()
	return s.conn.Close()
}

func (s *socket) port() uint16 { return uint16(s.conn.LocalAddr().(*net.UDPAddr).Port) }

// mmsghdr is struct mmsghdr of the kernel: a message and the bytes that went.
type mmsghdr struct {
	hdr unix.Msghdr
	n   uint32
}

// networkOrder turns the bytes of a port round, if this machine has them the other way.
func networkOrder(port uint16) uint16 {
	var b [2]byte
	binary.BigEndian.PutUint16(b[:], port)
	return binary.NativeEndian.Uint16(b[:])
}
