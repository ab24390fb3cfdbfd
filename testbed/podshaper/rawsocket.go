//go:build linux

package podshaper

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// translatedMark is the firewall mark of the packets that a rawSocket sends. The nftables table does not queue a packet
// with this mark again.
const translatedMark = 0x504d4e54

// Of the IPv4 header (RFC 791, section 3.1).
const (
	idOffset4     = 4
	flagsOffset4  = 6
	moreFragments = 0x2000
	fragmentBits  = 0x3fff // moreFragments and the offset
	fragmentUnit  = 8
)

// rawSocket sends the packets that the pod's emulated NAT has translated. They are complete IPv4 packets, and are sent in
// the namespace of the pod. The kernel fills in their length and checksum (raw(7)).
type rawSocket struct{ fd, mtu int }

// openRawSocket opens the socket in the namespace of the calling thread, which has the address.
func openRawSocket(address netip.Addr) (*rawSocket, error) {
	mtu, err := interfaceMTU(address)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW)
	if err != nil {
		return nil, os.NewSyscallError("open a raw socket", err)
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, translatedMark); err != nil {
		return nil, errors.Join(os.NewSyscallError("set SO_MARK", err), unix.Close(fd))
	}
	return &rawSocket{fd, mtu}, nil
}

// interfaceMTU returns the MTU of the interface that has the address.
func interfaceMTU(address netip.Addr) (int, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return 0, err
	}
	for _, link := range interfaces {
		prefixes, err := link.Addrs()
		if err != nil {
			return 0, err
		}
		for _, prefix := range prefixes {
			if p, err := netip.ParsePrefix(prefix.String()); err == nil && p.Addr() == address {
				return link.MTU, nil
			}
		}
	}
	return 0, fmt.Errorf("no interface has the address %s", address)
}

// send sends a valid packet, and may change its header. The kernel does not fragment for a raw socket, so send does.
func (r *rawSocket) send(packet []byte) error {
	to := &unix.SockaddrInet4{Addr: [4]byte(packet[sourceOffset4+net.IPv4len:])} // the destination follows the source
	// The kernel replaces the ID 0, and would give each fragment a different ID. Any other ID prevents that.
	if binary.BigEndian.Uint16(packet[idOffset4:]) == 0 {
		binary.BigEndian.PutUint16(packet[idOffset4:], 1<<15)
	}
	if len(packet) <= r.mtu {
		return unix.Sendto(r.fd, packet, 0, to)
	}
	header := packet[:4*int(packet[0]&15)] // the field IHL counts 32-bit words
	rest := packet[len(header):]
	size := (r.mtu - len(header)) / fragmentUnit * fragmentUnit // of the payload of each fragment but the last
	// The packet may itself be a fragment. Its parts then start at its offset, and keep its flag moreFragments.
	start := binary.BigEndian.Uint16(header[flagsOffset4:]) & fragmentBits
	for position := start; len(rest) > 0; position += uint16(size / fragmentUnit) {
		part := rest[:min(size, len(rest))]
		rest = rest[len(part):]
		flags := position
		if len(rest) > 0 {
			flags |= moreFragments
		}
		binary.BigEndian.PutUint16(header[flagsOffset4:], flags)
		if err := unix.Sendto(r.fd, slices.Concat(header, part), 0, to); err != nil {
			return err
		}
	}
	return nil
}

// close closes the socket. The receiver is nil for a pod that has never had a NAT.
func (r *rawSocket) close() error {
	if r == nil {
		return nil
	}
	return unix.Close(r.fd)
}
