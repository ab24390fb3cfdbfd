package portmap

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// replyTimeouts has, for each try, how long ask waits for a reply (RFC 6886, section 3.1). The RFCs of NAT-PMP and PCP
// retransmit for minutes; this package repeats the whole search instead.
var replyTimeouts = [...]time.Duration{250 * time.Millisecond, 500 * time.Millisecond, time.Second}

// maxReply is larger than the longest PCP message (1,100 bytes, RFC 6887, section 7), and than the replies to a UPnP search.
const maxReply = 2048

// udpClient sends UDP requests to the gateway. All three protocols use it.
type udpClient struct {
	network Network
	count   func(reason string) // counts a dropped packet
}

// query is a request to a UDP port of the gateway.
type query struct {
	port     uint16
	requests [][]byte                             // the packet for each try; further tries repeat the last packet
	accept   func(answer []byte) bool             // reports whether a packet from the gateway is the reply
	foreign  func(from netip.Addr, packet []byte) // receives the packets from other hosts; may be nil
}

// ask sends a query until q.accept accepts a packet from the gateway. It counts the packets from other hosts, and the
// packets that q.accept rejects. The error is errSilent if no reply came.
func (a *udpClient) ask(ctx context.Context, at Route, q query) error {
	conn, err := a.network.ListenPacket(ctx, "udp4", netip.AddrPortFrom(at.Local, 0).String())
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) }) // a past deadline interrupts ReadFrom
	defer stop()
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Gateway, q.port))
	buf := make([]byte, maxReply)
	for try, wait := range replyTimeouts {
		if err := conn.SetReadDeadline(time.Now().Add(wait)); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if _, err := conn.WriteTo(q.requests[min(try, len(q.requests)-1)], to); err != nil {
			return silentIfRefused(err)
		}
		// Read until the reply comes, or until the deadline of this try has passed.
		for {
			n, from, err := conn.ReadFrom(buf)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
				break
			}
			if err != nil {
				return silentIfRefused(err)
			}
			udp, ok := from.(*net.UDPAddr)
			switch {
			case !ok || udp.AddrPort().Addr().Unmap() != at.Gateway:
				a.count("portmap.foreign")
				if ok && q.foreign != nil {
					q.foreign(udp.AddrPort().Addr().Unmap(), buf[:n])
				}
			case q.accept(buf[:n]):
				return nil
			default:
				a.count("portmap.format")
			}
		}
	}
	return errSilent
}

// silentIfRefused turns an ICMP port unreachable from the gateway into errSilent, and returns other errors unchanged.
func silentIfRefused(err error) error {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return errSilent
	}
	return err
}

// hostNetwork is the Network of this host.
type hostNetwork struct{}

func (hostNetwork) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return (&net.ListenConfig{Control: hearRefusals}).ListenPacket(ctx, network, address)
}

func (hostNetwork) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}
