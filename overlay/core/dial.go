package core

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

// The bounds of the delay between the connection attempts to two addresses of a host (RFC 8305, section 5).
const (
	minAttemptDelay = 250 * time.Millisecond
	maxAttemptDelay = 2 * time.Second
)

// maxTried bounds the addresses that one dial tries.
const maxTried = 64

// synTimeout is the time until TCP repeats a SYN (RFC 6298, section 2.1).
const synTimeout = time.Second

// DialContext connects through the mesh. The host of address is a gateway's name, a site's name, HOST.SITE.MESH.internal,
// the overlay address of a gateway, or an address behind a gateway. DialContext needs DeviceNetstack, and otherwise
// returns ErrUnsupported: with a TUN device, the host's own sockets reach the mesh.
//
// A name stands for the addresses that Resolver returns. A TCP dial tries the next address when one fails or is slow,
// and returns the first connection, or else the error of the first address. A UDP dial takes the first address.
//
// After Open, a dial waits until a gateway is reached, for ten seconds at most.
//
// Errors are *net.OpError. The OpError wraps an *UnreachableError if no gateway has the host, if the host's gateway does
// not answer, or if an ACL is known to deny the connection. The UnreachableError also matches the error of ctx.
// In other cases the OpError wraps ErrNoIPv4, or a syscall.Errno such as ECONNREFUSED.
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
		return stack.DialContext(ctx, network, address) // the stack reports what is wrong with the address
	}
	q := dialQuery(host).shuffled(network)
	addrs, err := m.resolve(ctx, q)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	if m.hooks.Resolved != nil {
		m.hooks.Resolved(time.Since(q.began), dialTimeout)
	}
	dial := func(ctx context.Context, to netip.Addr) (net.Conn, error) {
		return m.dialAddr(ctx, stack, network, host, to, port)
	}
	if isIPLiteral(host) || !strings.HasPrefix(network, "tcp") {
		return dial(ctx, addrs[0]) // a literal has one address, and a UDP dial cannot tell whether an address answers
	}
	// This check precedes the dial, because the last known member may leave during the dial.
	namesMembers := len(m.membersNamed(host)) > 0
	conn, err := firstConnection(ctx, addrs, m.attemptDelay, dial)
	if err == nil || errors.Is(err, ErrDenied) || !namesMembers {
		return conn, err // only the name of a gateway or a site gets further attempts, and not after a denial by an ACL
	}

	// The name may have further members: those to which this gateway had no path yet, and leaves that it did not know.
	// If these members fail too, the caller gets the error of the first attempt.
	q.tried = addrs
	for len(q.tried) < maxTried {
		q.began = time.Now() // each further lookup has its own timeout
		further, _ := m.resolve(ctx, q)
		if len(further) == 0 || ctx.Err() != nil {
			break
		}
		if conn, retryErr := firstConnection(ctx, further, m.attemptDelay, dial); retryErr == nil {
			return conn, nil
		}
		q.tried = append(q.tried, further...)
	}
	return nil, err
}

// firstConnection dials the addresses in order (Happy Eyeballs, RFC 8305, section 5). It starts the next attempt when an
// earlier attempt has failed, or when the delay of the latest attempt is over. The first connection cancels the other
// attempts. When all attempts have ended, firstConnection returns that connection, or else the error of the first address.
func firstConnection(
	ctx context.Context, addrs []netip.Addr,
	delay func(netip.Addr) time.Duration, dial func(context.Context, netip.Addr) (net.Conn, error),
) (winner net.Conn, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns := make([]net.Conn, len(addrs))
	errs := make([]error, len(addrs))
	ended := make(chan int, len(addrs)) // carries the index of each attempt that has ended
	started, running := 0, 0
	for {
		var delayOver <-chan time.Time
		// The first attempt starts even if ctx has ended, so that errs[0] has an error to return.
		if i := started; i < len(addrs) && (i == 0 || ctx.Err() == nil) {
			go func() { // ends with ctx, and the loop waits for it
				conns[i], errs[i] = dial(ctx, addrs[i])
				ended <- i
			}()
			started++
			running++
			delayOver = time.After(delay(addrs[i]))
		}
		if running == 0 {
			if winner == nil {
				return nil, errs[0]
			}
			return winner, nil
		}
		select {
		case <-delayOver:
		case i := <-ended:
			running--
			switch {
			case errs[i] != nil: // the next iteration tries the next address
			case winner == nil:
				winner = conns[i]
				cancel()
			default: // another attempt has connected first
				_ = conns[i].Close()
			}
		}
	}
}

// attemptDelay returns how long a dial waits for an address before it also tries the next address. The delay allows one
// round trip for the WireGuard handshake and one for the TCP handshake. Without a known path, it is minAttemptDelay.
func (m *Mesh) attemptDelay(to netip.Addr) time.Duration {
	id, _ := m.reconciler.PeerFor(to)
	p, _ := m.prober.Path(id)
	return min(minAttemptDelay+2*p.RTT, maxAttemptDelay)
}

// dialAddr connects to one address of host. A lost SYN alone would give only a timeout, so two timers look for the cause
// while the dial waits: an ACL that denies the connection, and a gateway that is down. Either timer cancels the dial with
// its cause. dialAddr then puts an *UnreachableError with the explanation into the dial's error.
func (m *Mesh) dialAddr(ctx context.Context, stack *netstack.Stack, network, host string, to netip.Addr, port string) (net.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// An ACL drops packets without a reply. If the second SYN gets no answer either, the dial looks for a denial.
	denialCheck := time.AfterFunc(synTimeout+m.attemptDelay(to), func() {
		number, _ := net.LookupPort("tcp", port) // the stack has already accepted the port
		if err := m.aclDenial(ctx, host, netip.AddrPortFrom(to, uint16(number))); err != nil {
			cancel(err)
		}
	})
	defer denialCheck.Stop()
	// TCP would repeat its SYN for two minutes. The dial ends earlier if the destination's gateway is down.
	livenessCheck := time.AfterFunc(dialTimeout, func() {
		if id, routed := m.reconciler.PeerFor(to); routed && !m.peers.Alive(id) {
			cancel(ErrNoPath)
		}
	})
	defer livenessCheck.Stop()
	conn, err := stack.DialContext(ctx, network, net.JoinHostPort(to.String(), port))
	op, failed := errors.AsType[*net.OpError](err)
	noAnswer := isTimeout(err) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
	switch {
	case !failed: // there is no OpError to explain
	case errors.Is(context.Cause(ctx), ErrNoPath):
		op.Err = m.unreachableError(m.errorSubject(host, to), nil)
	case errors.Is(context.Cause(ctx), ErrDenied):
		op.Err = context.Cause(ctx)
	case noAnswer && !errors.Is(err, ErrNoIPv4) && !m.isLocal(to): // ErrNoIPv4 and a local address involve no other gateway
		op.Err = m.unreachableError(m.errorSubject(host, to), op.Err)
	}
	return conn, err
}

// errorSubject returns the host that the error of a dial names: host if that is the name of a gateway or a site, and
// otherwise the dialled address.
func (m *Mesh) errorSubject(host string, to netip.Addr) string {
	if len(m.membersNamed(host)) == 0 {
		return to.String()
	}
	return host
}

// sourceAddr returns the source address of this gateway's dials in an address family, or the zero Addr if there is none.
func (m *Mesh) sourceAddr(ipv4 bool) netip.Addr {
	addrs := m.Addrs()
	if i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Is4() == ipv4 }); i >= 0 {
		return addrs[i]
	}
	return netip.Addr{}
}

// owners returns the members that a host belongs to. If host is an IP address, owners returns that address and the other
// members that have it. If host is a name, owners returns the zero Addr and the members with that name.
func (m *Mesh) owners(host string) (netip.Addr, []*record.Record) {
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return addr, m.membersNamed(host)
	}
	addr = addr.Unmap()
	return addr, slices.DeleteFunc(m.registry.Members(), func(r *record.Record) bool { return r.ID == m.self.ID || !r.HasAddress(addr) })
}

// isLocal reports whether addr is this gateway's overlay address, is unspecified, or lies in a prefix that this gateway announces.
func (m *Mesh) isLocal(addr netip.Addr) bool {
	return addr == m.self.Overlay || addr.IsUnspecified() ||
		slices.ContainsFunc(m.publisher.Routes(), func(r Route) bool { return r.Prefix.Contains(addr) })
}

// isUp reports whether a gateway answers probes and is a peer of the WireGuard device.
func (m *Mesh) isUp(id GatewayID) bool { return m.reconciler.HasPeer(id) && m.peers.Alive(id) }

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// stack returns the network stack inside of this process.
func (m *Mesh) stack() (*netstack.Stack, error) {
	if err := m.errIfClosed(); err != nil {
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
