package overlay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// ErrNoIPv4 says that a program cannot send to an IPv4 address, because its gateway announces no IPv4 prefix and so
// has no source address. It is also syscall.ENETUNREACH.
var ErrNoIPv4 = netstack.ErrNoIPv4

// The head start of an attempt over that to the next address (RFC 8305, section 5).
const (
	minAttemptDelay = 250 * time.Millisecond
	maxAttemptDelay = 2 * time.Second
)

// maxTried bounds the addresses that one dial tries.
const maxTried = 64

// synTimeout is the time until TCP repeats a SYN (RFC 6298, section 2.1).
const synTimeout = time.Second

// DialContext connects through the mesh. The host of address is a gateway's name, a site's name,
// HOST.SITE.MESH.internal, or an address: the overlay address of a gateway, or one behind it. It needs
// DeviceNetstack: else ErrUnsupported, since the host's own sockets do it.
//
// A name stands for the addresses that Resolver returns. A TCP dial tries the next address when one fails or is slow,
// and returns the first connection, or else the error of the first address. A UDP dial takes the first address.
//
// After Open it waits until a gateway is reached, for ten seconds at most.
// Errors are *net.OpError. In it is an *UnreachableError, which is also the
// error of ctx, where no gateway has the host, the one that has it does not
// answer, or an ACL is known to deny the connection; else ErrNoIPv4, or a syscall.Errno such as ECONNREFUSED.
//
// The connection behaves like a *net.TCPConn or a *net.UDPConn and has their methods, except those that need a file
// descriptor. Keep-alive is on, as with net.Dial.
func (m *Mesh) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return stack.DialContext(ctx, network, address) // which knows what is wrong
	}
	q := query{host: host, network: network, limited: true, spread: true}
	began := time.Now()
	addrs, err := m.resolve(ctx, q)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	if m.hooks.Resolved != nil {
		m.hooks.Resolved(time.Since(began), dialTimeout)
	}
	dial := func(ctx context.Context, to netip.Addr) (net.Conn, error) {
		return m.dialAddr(ctx, stack, network, host, to, port)
	}
	if _, notAnAddress := netip.ParseAddr(host); notAnAddress == nil || !strings.HasPrefix(network, "tcp") {
		return dial(ctx, addrs[0])
	}
	ofMembers := len(m.named(host)) > 0 // the last known member may leave during the dial
	conn, err := firstConnection(ctx, addrs, m.attemptDelay, dial)
	// The name may have further members: those to which this gateway had no path yet, and leaves that it did not know.
	for q.tried = addrs; err != nil && !errors.Is(err, ErrDenied) && len(q.tried) < maxTried && ofMembers; q.tried = append(q.tried, addrs...) {
		if addrs, _ = m.resolve(ctx, q); len(addrs) == 0 || ctx.Err() != nil {
			break
		}
		if conn, failed := firstConnection(ctx, addrs, m.attemptDelay, dial); failed == nil {
			return conn, nil
		}
	}
	return conn, err
}

// firstConnection dials the addresses in order, each when an earlier attempt has failed or the delay of the last one
// is over (RFC 8305, section 5). It returns the first connection, or else the error of the first address.
func firstConnection(ctx context.Context, addrs []netip.Addr, delay func(netip.Addr) time.Duration, dial func(context.Context, netip.Addr) (net.Conn, error)) (winner net.Conn, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, errs, ended := make([]net.Conn, len(addrs)), make([]error, len(addrs)), make(chan int, len(addrs))
	for started, running := 0, 0; ; {
		var next <-chan time.Time
		if i := started; i < len(addrs) && (i == 0 || ctx.Err() == nil) {
			go func() { // ends with ctx, and the loop waits for it
				conns[i], errs[i] = dial(ctx, addrs[i])
				ended <- i
			}()
			started, running, next = started+1, running+1, time.After(delay(addrs[i]))
		}
		if running == 0 && winner == nil {
			return nil, errs[0]
		} else if running == 0 {
			return winner, nil
		}
		select {
		case <-next:
		case i := <-ended:
			if running--; errs[i] == nil && winner == nil {
				winner = conns[i]
				cancel()
			} else if errs[i] == nil {
				_ = conns[i].Close()
			}
		}
	}
}

// attemptDelay allows a round trip each for the handshakes of WireGuard and of TCP.
func (m *Mesh) attemptDelay(to netip.Addr) time.Duration {
	id, _ := m.reconciler.PeerFor(to)
	p, _ := m.prober.Path(id)
	return min(minAttemptDelay+2*p.RTT, maxAttemptDelay)
}

// dialAddr connects to one address of host. An ACL drops packets without a reply, so it looks for a denial when the
// second SYN too has no answer.
func (m *Mesh) dialAddr(ctx context.Context, stack *netstack.Stack, network, host string, to netip.Addr, port string) (net.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer time.AfterFunc(synTimeout+m.attemptDelay(to), func() {
		number, _ := net.LookupPort("tcp", port) // the stack has accepted it
		if err := m.denied(ctx, host, netip.AddrPortFrom(to, uint16(number))); err != nil {
			cancel(err)
		}
	}).Stop()
	defer time.AfterFunc(dialTimeout, func() { // TCP would repeat its SYN for two minutes
		if id, routed := m.reconciler.PeerFor(to); routed && !m.peers.Alive(id) {
			cancel(ErrNoPath)
		}
	}).Stop()
	conn, err := stack.DialContext(ctx, network, net.JoinHostPort(to.String(), port))
	op, failed := errors.AsType[*net.OpError](err)
	noAnswer := isTimeout(err) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
	switch {
	case !failed:
	case errors.Is(context.Cause(ctx), ErrNoPath):
		op.Err = m.unreachable(m.subject(host, to), nil)
	case errors.Is(context.Cause(ctx), ErrDenied):
		op.Err = context.Cause(ctx)
	case noAnswer && !errors.Is(err, ErrNoIPv4) && !m.isLocal(to):
		op.Err = m.unreachable(m.subject(host, to), op.Err)
	}
	return conn, err
}

// subject returns host if that names gateways, and else its address.
func (m *Mesh) subject(host string, to netip.Addr) string {
	if len(m.named(host)) == 0 {
		return to.String()
	}
	return host
}

// source returns the address from which this gateway's dials of a family come; not valid if it has none.
func (m *Mesh) source(ipv4 bool) netip.Addr {
	addrs := m.Addrs()
	if i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Is4() == ipv4 }); i >= 0 {
		return addrs[i]
	}
	return netip.Addr{}
}

// owners returns the address, if host is one, and the peers that have it; else the gateways of that name.
func (m *Mesh) owners(host string) (netip.Addr, []*record.Record) {
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return addr, m.named(host)
	}
	addr = addr.Unmap()
	return addr, slices.DeleteFunc(m.registry.Members(), func(r *record.Record) bool { return r.ID == m.self.ID || !r.HasAddress(addr) })
}

// isLocal reports whether addr is that of this gateway, or behind it.
func (m *Mesh) isLocal(addr netip.Addr) bool {
	return addr == m.self.Overlay || addr.IsUnspecified() ||
		slices.ContainsFunc(m.publisher.Routes(), func(r record.Route) bool { return r.Prefix.Contains(addr) })
}

// isUp reports whether a gateway answers and the device knows it.
func (m *Mesh) isUp(id GatewayID) bool { return m.reconciler.HasPeer(id) && m.peers.Alive(id) }

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// Listen listens for TCP connections from the mesh. The host of address is the overlay address, a name of this
// gateway for it, or any address of an announced prefix. An empty host means all of them; the listener's Addr is then
// the overlay address, or with "tcp4" the gateway's IPv4 address. Errors as DialContext.
func (m *Mesh) Listen(network, address string) (net.Listener, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	return stack.Listen(network, m.withoutOwnName(address))
}

// ListenPacket listens for UDP datagrams from the mesh, as Listen.
func (m *Mesh) ListenPacket(network, address string) (net.PacketConn, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	return stack.ListenPacket(network, m.withoutOwnName(address))
}

// withoutOwnName replaces a name of this gateway in an address by the overlay address.
func (m *Mesh) withoutOwnName(address string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil || !slices.ContainsFunc(m.named(host), func(r *record.Record) bool { return r.ID == m.self.ID }) {
		return address
	}
	return net.JoinHostPort(m.self.Overlay.String(), port)
}

// stack returns the network stack inside of this process.
func (m *Mesh) stack() (*netstack.Stack, error) {
	if err := m.closed(); err != nil {
		return nil, err
	}
	stack := m.device.Netstack()
	if stack == nil {
		return nil, fmt.Errorf("device %s has no network stack: %w", m.cfg.Device, ErrUnsupported)
	}
	return stack, nil
}

// routesVia reports whether the device sends packets for addr to a gateway.
func (m *Mesh) routesVia(id GatewayID, addr netip.Addr) bool {
	peer, ok := m.reconciler.PeerFor(addr)
	return ok && peer == id
}
