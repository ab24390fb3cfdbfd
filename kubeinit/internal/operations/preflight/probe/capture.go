package probe

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"
)

// capture receives the datagrams for an address from a packet socket, before the kernel routes or filters them. So no
// interface has to have the address.
type capture struct {
	file *os.File
	addr netip.Addr
	from netip.AddrPort // the source address of the packet that rest belongs to
	rest []byte         // the part of that packet's payload that read has not returned yet; it is in the caller's buffer
}

// read returns the next datagram. Only one goroutine may call read, and must pass the same buffer each time.
//
// GRO and GSO coalesce the datagrams of a flow under one header, and a packet socket sees them before UDP segments
// them again (udp_queue_rcv_skb in net/ipv4/udp.c). So read cuts each datagram at the length that it declares.
func (c *capture) read(buf []byte) (datagram, error) {
	// The loop reads until it has a packet for c.addr with at least one whole datagram, which has packetLen bytes plus padding.
	for len(c.rest) < packetLen {
		n, err := c.file.Read(buf)
		if errors.Is(err, os.ErrClosed) {
			err = net.ErrClosed
		}
		if err != nil {
			return datagram{}, err
		}
		c.from, c.rest = parseUDP(buf[:n], c.addr)
	}
	padding := int(binary.BigEndian.Uint16(c.rest[paddingOffset:]))
	n := min(packetLen+padding, len(c.rest))
	now := time.Now()
	d := datagram{payload: c.rest[:n], from: c.from, at: now.UnixNano(), readAt: now}
	c.rest = c.rest[n:]
	return d, nil
}

// parseUDP returns the source and the payload of a UDP packet for the address to. The payload is nil for another
// destination, and for IPv4 options. The payload of a first fragment is incomplete, and so fails authentication.
func parseUDP(b []byte, to netip.Addr) (from netip.AddrPort, payload []byte) {
	const ipv4WithoutOptions = 0x45 // the first byte of the header: version 4, and a length of 5 words
	headers := headersFor(to)
	if len(b) < headers || (to.Is4() && b[0] != ipv4WithoutOptions) {
		return netip.AddrPort{}, nil
	}
	addrLen := to.BitLen() / 8
	udp := headers - udpHeader // Both IP headers end at this offset, with the source and the destination address.
	source, _ := netip.AddrFromSlice(b[udp-2*addrLen : udp-addrLen])
	if destination, _ := netip.AddrFromSlice(b[udp-addrLen : udp]); destination != to {
		return netip.AddrPort{}, nil
	}
	return netip.AddrPortFrom(source, binary.BigEndian.Uint16(b[udp:])), b[headers:]
}
