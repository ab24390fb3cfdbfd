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

// ask sends a question to a port of the gateway until take accepts an answer. What others send, and what take does not
// accept, is counted. The error is errSilent if no answer came.
func (a *asker) ask(ctx context.Context, at Route, port uint16, question []byte, take func(answer []byte) bool) error {
	conn, err := a.network.ListenPacket(ctx, "udp4", netip.AddrPortFrom(at.Local, 0).String())
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })() // ends what waits
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Gateway, port))
	buf := make([]byte, maxReply)
	for _, wait := range tries {
		if err := conn.SetReadDeadline(time.Now().Add(wait)); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if _, err := conn.WriteTo(question, to); err != nil {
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
			case take(buf[:n]):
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
