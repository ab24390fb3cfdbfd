package probe

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// setProbeOptions sets the options of the probe socket. pods says that the socket's address is in a pod range, and may be
// assigned to no interface.
func setProbeOptions(fd int, ipv4, pods bool) error {
	type option struct{ level, name, value int }
	level := unix.IPPROTO_IP
	discover, transparent := unix.IP_MTU_DISCOVER, unix.IP_TRANSPARENT
	receiveTTL, ttl := unix.IP_RECVTTL, unix.IP_TTL
	if !ipv4 {
		level = unix.IPPROTO_IPV6
		discover, transparent = unix.IPV6_MTU_DISCOVER, unix.IPV6_TRANSPARENT
		receiveTTL, ttl = unix.IPV6_RECVHOPLIMIT, unix.IPV6_UNICAST_HOPS
	}
	options := []option{
		{unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1}, // The kernel reports when it received each datagram.
		{level, discover, unix.IP_PMTUDISC_PROBE}, // The kernel never fragments. IPV6_PMTUDISC_PROBE has the same value.
		{level, receiveTTL, 1},
		{level, ttl, probeTTL},
	}
	if pods {
		// With the option transparent, the source address need not be local. With SO_REUSEADDR, the agents of two Groups can
		// share the port. podTTL overrides the TTL above.
		options = append(options, option{level, transparent, 1}, option{unix.SOL_SOCKET, unix.SO_REUSEADDR, 1}, option{level, ttl, podTTL})
	}
	for _, o := range options {
		if err := unix.SetsockoptInt(fd, o.level, o.name, o.value); err != nil {
			return fmt.Errorf("set socket option %d: %w", o.name, err)
		}
	}
	return nil
}

// applyControlMessage copies the kernel's timestamp or the TTL from a control message into d.
func (d *datagram) applyControlMessage(m unix.SocketControlMessage) {
	switch {
	case m.Header.Level == unix.SOL_SOCKET && m.Header.Type == unix.SO_TIMESTAMPNS && len(m.Data) >= 16:
		sec, nsec := int64(binary.NativeEndian.Uint64(m.Data)), int64(binary.NativeEndian.Uint64(m.Data[8:]))
		d.at = sec*int64(time.Second) + nsec
	case m.Header.Level == unix.IPPROTO_IP && m.Header.Type == unix.IP_TTL && len(m.Data) >= 4,
		m.Header.Level == unix.IPPROTO_IPV6 && m.Header.Type == unix.IPV6_HOPLIMIT && len(m.Data) >= 4:
		d.ttl = uint8(binary.NativeEndian.Uint32(m.Data))
	}
}

// pathMTU returns the path MTU that the kernel assumes for addr, which is also what a TCP connection begins with. It reads
// the value from a connected UDP socket, and sends nothing.
func pathMTU(addr netip.AddrPort) (mtu int, err error) {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return 0, fmt.Errorf("ask for the path MTU: %w", err)
	}
	defer c.Close()
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	level, name := unix.IPPROTO_IP, unix.IP_MTU
	if !addr.Addr().Is4() {
		level, name = unix.IPPROTO_IPV6, unix.IPV6_MTU
	}
	control := raw.Control(func(fd uintptr) { mtu, err = unix.GetsockoptInt(int(fd), level, name) })
	return mtu, errors.Join(control, err)
}

func fdatasync(fd int) error { return unix.Fdatasync(fd) }

func bindToDevice(fd int, name string) error { return unix.BindToDevice(fd, name) }
