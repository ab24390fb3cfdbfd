package portmap

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// tries are how long an answer is waited for before the question is sent again (RFC 6886, section 3.1). Both RFCs go on
// for minutes; here the whole search is repeated instead.
var tries = [...]time.Duration{250 * time.Millisecond, 500 * time.Millisecond, time.Second}

// maxReply is more than PCP allows (1,100 bytes, RFC 6887, section 7) and answers to a search for UPnP have.
const maxReply = 2048

// asker asks a gateway over UDP.
type asker struct {
	network Network
	count   func(reason string)
}

// query is a request to a UDP port of the gateway.
type query struct {
	port      uint16
	questions [][]byte                             // one for each try; the last is repeated
	take      func(answer []byte) bool             // reports whether a packet of the gateway is the answer
	foreign   func(from netip.Addr, packet []byte) // sees the packets of other hosts; may be nil
}

// ask sends a query until it is answered. What others send, and what take does not accept, is counted. The error is
// errSilent if no answer came.
func (a *asker) ask(ctx context.Context, at Route, q query) error {
	conn, err := a.network.ListenPacket(ctx, "udp4", netip.AddrPortFrom(at.Local, 0).String())
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })() // ends what waits
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Gateway, q.port))
	buf := make([]byte, maxReply)
	for try, wait := range tries {
		if err := conn.SetReadDeadline(time.Now().Add(wait)); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if _, err := conn.WriteTo(q.questions[min(try, len(q.questions)-1)], to); err != nil {
			return refused(err)
		}
		for {
			n, from, err := conn.ReadFrom(buf)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
				break
			}
			if err != nil {
				return refused(err)
			}
			udp, ok := from.(*net.UDPAddr)
			switch {
			case !ok || udp.AddrPort().Addr().Unmap() != at.Gateway:
				a.count("portmap.foreign")
				if ok && q.foreign != nil {
					q.foreign(udp.AddrPort().Addr().Unmap(), buf[:n])
				}
			case q.take(buf[:n]):
				return nil
			default:
				a.count("portmap.format")
			}
		}
	}
	return errSilent
}

// refused returns errSilent if the gateway reports the port unreachable.
func refused(err error) error {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return errSilent
	}
	return err
}

// host is the network of this host.
type host struct{}

func (host) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return (&net.ListenConfig{Control: hearRefusals}).ListenPacket(ctx, network, address)
}

func (host) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}
