package stream

import (
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// longHeader is the bit of the first byte that marks the packets of a handshake.
const longHeader = 0x80

// packetFilter is the net.PacketConn that quic-go reads. It drops the packets that are not QUIC version 1, and limits
// the rate of each source's Initial packets, which can open a connection. It converts addresses to *net.UDPAddr, the
// only type that quic-go's tokens treat as an address.
type packetFilter struct {
	conn  net.PacketConn
	rate  *limiter
	count *counters
	ids   *connIDs // recognises the connection IDs that this gateway has issued; if nil, every connection ID passes

	// These fields serve livelock.go.
	muted   muteList
	sent    atomic.Uint64
	hasSent loop.Trigger

	mu      sync.Mutex             // guards dialled
	dialled map[netip.AddrPort]int // the number of own dials in flight to each address
}

func newPacketFilter(conn net.PacketConn, perSource int, count *counters) *packetFilter {
	return &packetFilter{
		conn: conn, rate: newLimiter(perSource), count: count, hasSent: loop.NewTrigger(), dialled: make(map[netip.AddrPort]int),
	}
}

// ReadFrom returns the next packet that may pass.
func (g *packetFilter) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, addr, err := g.conn.ReadFrom(b)
		if err != nil {
			return n, addr, err
		}
		from := addrPort(addr)
		if !from.IsValid() || !g.passes(b[:n], from) {
			continue
		}
		return n, net.UDPAddrFromAddrPort(from), nil
	}
}

// passes checks one packet by its first bytes (RFC 9000, section 17):
//
//	1FTTxxxx version[4] …   long header: F fixed bit, T type, 0 = Initial
//	0Fxxxxxx …              short header: belongs to a connection that we have or had, or is dropped
func (g *packetFilter) passes(b []byte, from netip.AddrPort) bool {
	const fixed, typeBits = 0x40, 0x30
	if len(b) < 5 || b[0]&fixed == 0 {
		g.count.add(refusedPacket)
		return false
	}
	if b[0]&longHeader == 0 {
		if g.ids != nil && !g.ids.knows(b) {
			g.count.add(refusedPacket)
			return false
		}
		return true
	}
	if binary.BigEndian.Uint32(b[1:5]) != 1 { // the QUIC version
		g.count.add(refusedPacket)
		return false
	}
	isInitial := b[0]&typeBits == 0
	if isInitial && !g.expects(from) && !g.rate.allow(sourceOf(from.Addr())) {
		g.count.add(refusedSource)
		return false
	}
	return true
}

// expect exempts the Initial packets from an address from the rate limit, because this gateway is dialling that
// address. The exemption lasts until forget is called.
func (g *packetFilter) expect(addr netip.AddrPort) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dialled[addr]++
}

func (g *packetFilter) forget(addr netip.AddrPort) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dialled[addr]--
	if g.dialled[addr] == 0 {
		delete(g.dialled, addr)
	}
}

func (g *packetFilter) expects(addr netip.AddrPort) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.dialled[addr] > 0
}

// WriteTo sends a packet of quic-go's, unless its address is muted. A handshake ends the muting.
func (g *packetFilter) WriteTo(b []byte, addr net.Addr) (int, error) {
	if g.sent.Add(1)%searchEvery == 0 {
		g.hasSent.Fire()
	}
	if to := addrPort(addr); g.muted.left(to) > 0 {
		if b[0]&longHeader == 0 {
			return len(b), nil
		}
		g.muted.remove(to)
	}
	return g.conn.WriteTo(b, addr)
}

// LocalAddr is the address of the packet connection.
func (g *packetFilter) LocalAddr() net.Addr { return g.conn.LocalAddr() }

// SetDeadline is the packet connection's.
func (g *packetFilter) SetDeadline(t time.Time) error { return g.conn.SetDeadline(t) }

// SetReadDeadline is the packet connection's.
func (g *packetFilter) SetReadDeadline(t time.Time) error { return g.conn.SetReadDeadline(t) }

// SetWriteDeadline is the packet connection's.
func (g *packetFilter) SetWriteDeadline(t time.Time) error { return g.conn.SetWriteDeadline(t) }

// SetReadBuffer does nothing: buffers belong to the owner of the socket. quic-go complains in the log of the process
// if the method is missing.
func (g *packetFilter) SetReadBuffer(int) error { return nil }

// SetWriteBuffer does nothing, as SetReadBuffer.
func (g *packetFilter) SetWriteBuffer(int) error { return nil }

// Close does nothing: the packet connection belongs to the caller of New.
func (g *packetFilter) Close() error { return nil }
