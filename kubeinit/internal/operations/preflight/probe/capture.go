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
	from netip.AddrPort // the source of rest
	rest []byte         // the payload that read has not returned yet, in the reader's buffer
}

// read is for one goroutine, which passes the same buffer each time.
//
// GRO and GSO coalesce the datagrams of a flow under one header, and a packet socket sees them before UDP segments
// them again (udp_queue_rcv_skb in net/ipv4/udp.c). So read cuts each datagram at the length that it declares.
func (c *capture) read(buf []byte) (datagram, error) {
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
	n, now := min(packetLen+int(binary.BigEndian.Uint16(c.rest[paddingOffset:])), len(c.rest)), time.Now()
	d := datagram{payload: c.rest[:n], from: c.from, at: now.UnixNano(), read: now}
	c.rest = c.rest[n:]
	return d, nil
}

// parseUDP returns the source and the payload of a UDP packet for the address to. The payload is nil for another
// destination, and for IPv4 options. The payload of a first fragment is incomplete, and so fails authentication.
func parseUDP(b []byte, to netip.Addr) (from netip.AddrPort, payload []byte) {
	headers, size := headersFor(to), to.BitLen()/8
	if len(b) < headers || to.Is4() && b[0] != 0x45 {
		return netip.AddrPort{}, nil
	}
	udp := headers - udpHeader // both IP headers end with the source and the destination address
	source, _ := netip.AddrFromSlice(b[udp-2*size : udp-size])
	if destination, _ := netip.AddrFromSlice(b[udp-size : udp]); destination != to {
		return netip.AddrPort{}, nil
	}
	return netip.AddrPortFrom(source, binary.BigEndian.Uint16(b[udp:])), b[headers:]
}
