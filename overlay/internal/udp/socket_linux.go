package udp

import (
	"encoding/binary"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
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
	for _, option := range []int{unix.SO_RCVBUF, unix.SO_SNDBUF, unix.SO_RCVBUFFORCE, unix.SO_SNDBUFFORCE} {
		_ = unix.SetsockoptInt(s, unix.SOL_SOCKET, option, bufferSize) // those of force need CAP_NET_ADMIN
	}
	_ = unix.SetsockoptInt(s, unix.IPPROTO_UDP, unix.UDP_GRO, 1)
	if err := allowFragments(fd, v6, true); err != nil {
		return err
	}
	if v6 {
		// A temporary address expires within a day, and is never announced to peers.
		_ = unix.SetsockoptInt(s, unix.IPPROTO_IPV6, unix.IPV6_ADDR_PREFERENCES, preferPublic)
		return unix.SetsockoptInt(s, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
	}
	return unix.SetsockoptInt(s, unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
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

// single turns receive offload (GRO) off.
func single(c *net.UDPConn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_GRO, 0) }) // it may be unknown
}

func setMark(fd uintptr, mark uint32) error {
	return unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, int(mark))
}

// socket is the port in one address family.
type socket struct {
	conn    *net.UDPConn
	raw     syscall.RawConn
	v6      bool
	longest int       // segment that the kernel may be asked to cut; 0: it cannot cut
	writers sync.Pool // of *writer
}

func newSocket(c *net.UDPConn, v6 bool) *socket {
	s := &socket{conn: c, v6: v6}
	s.raw, _ = c.SyscallConn()           // fails for no connection only
	_ = s.raw.Control(func(fd uintptr) { // closed: nothing is sent any more
		if _, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT); err == nil {
			s.longest = maxPayload
		}
	})
	s.writers.New = func() any { return newWriter() }
	return s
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
