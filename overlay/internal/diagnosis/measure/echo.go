package measure

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

// echoInterval is the pause between two echo requests of one measurement.
const echoInterval = 300 * time.Millisecond

// minToken is the length of the payload of a small echo request.
const minToken = 16

// ICMPEcho sends echo requests to addr until one is answered, and returns its round-trip time. It uses the host's
// routes, so the gateway needs a TUN device. Without raw sockets the error wraps errors.ErrUnsupported.
func ICMPEcho(ctx context.Context, addr netip.Addr) (time.Duration, error) {
	return SizedEcho(ctx, addr, 0)
}

// SizedEcho is ICMPEcho with IP packets of size bytes. A size that is too small, such as 0, means a payload of minToken bytes.
func SizedEcho(ctx context.Context, addr netip.Addr, size int) (time.Duration, error) {
	const echoHeader = 8 // RFC 792, RFC 4443
	network, proto, header := "ip4:icmp", 1, ipv4.HeaderLen
	var request, reply icmp.Type = ipv4.ICMPTypeEcho, ipv4.ICMPTypeEchoReply
	if addr.Is6() {
		network, proto, header = "ip6:ipv6-icmp", 58, ipv6.HeaderLen
		request, reply = ipv6.ICMPTypeEchoRequest, ipv6.ICMPTypeEchoReply
	}
	conn, err := icmp.ListenPacket(network, unspecified(addr))
	if err != nil {
		return 0, fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	}
	// A deadline in the past interrupts a waiting read. Setting it fails only if the socket is already closed.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	defer conn.Close()
	e := echoer{conn: conn, addr: addr, request: request, reply: reply, proto: proto}
	e.token = make([]byte, max(minToken, size-header-echoHeader))
	if _, err := rand.Read(e.token); err != nil {
		return 0, err
	}
	return e.run(ctx)
}

func unspecified(addr netip.Addr) string {
	if addr.Is6() {
		return "::"
	}
	return "0.0.0.0"
}

// echoer measures one round trip. A raw socket receives all ICMP messages of the host, so echoer recognises the replies to
// its own requests by their payload, the token.
type echoer struct {
	conn           *icmp.PacketConn
	addr           netip.Addr
	request, reply icmp.Type
	proto          int           // the IP protocol number of ICMP or ICMPv6
	token          []byte        // the random payload of all requests
	sent           [64]time.Time // when each request was sent, by sequence number
}

// run sends a request after each echoInterval until any request is answered, and returns the round-trip time of that request.
func (e *echoer) run(ctx context.Context) (time.Duration, error) {
	buf := make([]byte, 1500+len(e.token))
	for seq := range len(e.sent) {
		if err := e.send(seq); err != nil {
			return 0, err
		}
		rtt, err := e.await(buf, time.Now().Add(echoInterval))
		if err == nil {
			return rtt, nil
		}
		if ctx.Err() != nil {
			return 0, ctx.Err()
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err
		}
	}
	return 0, os.ErrDeadlineExceeded
}

func (e *echoer) send(seq int) error {
	msg := icmp.Message{Type: e.request, Body: &icmp.Echo{
		ID: int(binary.BigEndian.Uint16(e.token)), Seq: seq, Data: e.token,
	}}
	b, err := msg.Marshal(nil)
	if err != nil {
		return err
	}
	e.sent[seq] = time.Now()
	_, err = e.conn.WriteTo(b, &net.IPAddr{IP: e.addr.AsSlice(), Zone: e.addr.Zone()})
	return err
}

// await reads until a reply with the token arrives or the deadline passes.
func (e *echoer) await(buf []byte, deadline time.Time) (time.Duration, error) {
	if err := e.conn.SetReadDeadline(deadline); err != nil {
		return 0, err
	}
	for {
		n, _, err := e.conn.ReadFrom(buf)
		if err != nil {
			return 0, err
		}
		msg, err := icmp.ParseMessage(e.proto, buf[:n])
		if err != nil || msg.Type != e.reply {
			continue
		}
		body, ok := msg.Body.(*icmp.Echo)
		if !ok || string(body.Data) != string(e.token) || body.Seq < 0 || body.Seq >= len(e.sent) {
			continue
		}
		return time.Since(e.sent[body.Seq]), nil
	}
}
