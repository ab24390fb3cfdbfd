package openvpn

import (
	"context"
	"net/netip"
	"strconv"
)

// Transport is the outer protocol.
type Transport uint8

const (
	// UDP sends one packet per datagram. It is the zero value.
	UDP Transport = iota
	// TCPListen waits for the peer's connection (--proto tcp-server, VyOS tcp-passive).
	TCPListen
	// TCPConnect connects to the peer (--proto tcp-client, VyOS tcp-active).
	TCPConnect
)

// String returns "udp", "tcp-listen" or "tcp-connect".
func (t Transport) String() string {
	switch t {
	case UDP:
		return "udp"
	case TCPListen:
		return "tcp-listen"
	case TCPConnect:
		return "tcp-connect"
	}
	return "Transport(" + strconv.Itoa(int(t)) + ")"
}

// path is the outer address of a peer, and over TCP also its connection. A path is comparable. The zero value is no path.
type path struct {
	addr  netip.AddrPort
	conn  *streamConn
	local netip.Addr // the address that the peer sends to; only a Server sets it
}

func (p path) valid() bool { return p.addr.IsValid() }

// transport carries the outer packets of one link, or of a whole Server.
type transport interface {
	// serve reads packets until the transport is closed or ctx ends, and returns why it has stopped. Each reading goroutine
	// gets its own receiver from newReceiver, and passes its packets to that receiver.
	serve(ctx context.Context, newReceiver func() receiver) error
	// peer returns the path to contact first, or the zero path if the peer's address must be learnt.
	peer() path
	// local is the address in use.
	local() netip.AddrPort
	// send sends packets in order, and returns how many packets it has taken. The caller keeps the memory.
	// With wait, send may block until its queue has room. Without wait, send drops the packets that do not fit.
	// It is safe for concurrent use.
	send(to path, packets [][]byte, wait bool) (int, error)
	// reject closes the path's connection after a packet that no conforming peer sends. It does
	// nothing over UDP.
	reject(p path)
	// adopt tells the transport that the peer has authenticated on this path. Over TCP, the connection replaces the peer's
	// previous connection.
	adopt(p path)
	// close ends serve and send. It is idempotent.
	close()
}

// receiver processes the packets that one goroutine of a transport reads, in batches.
type receiver interface {
	// packet takes one packet, which it may overwrite and keeps until flush.
	packet(from path, p []byte)
	// drop counts a packet that the transport refused.
	drop(r Reason)
	// flush ends a batch, and delivers the inner packets of that batch.
	flush()
}

// maxPacket returns the size of the largest outer packet that is accepted: the limit for inner packets, plus more than any
// header, HMAC, IV and padding need. Control packets of OpenVPN have up to 2048 bytes.
func (c *Config) maxPacket() int { return max(2048, c.MTU+mtuSlack+256) }

// openTransport opens the sockets of one connection. With TCPConnect, it returns when the peer has accepted the connection.
func openTransport(ctx context.Context, c *Config, remote netip.AddrPort) (transport, error) {
	if c.transport != nil {
		return c.transport(ctx, c)
	}
	switch c.Transport {
	case TCPListen:
		return listenTCP(ctx, c, remote)
	case TCPConnect:
		return connectTCP(ctx, c, remote)
	default:
		return listenUDP(ctx, c, remote)
	}
}

// hostOf returns the text of the local address that net.Listen wants.
func hostOf(a netip.AddrPort) string {
	if !a.Addr().IsValid() {
		return ":" + strconv.Itoa(int(a.Port()))
	}
	return a.String()
}
