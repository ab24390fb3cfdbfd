package overlay

import (
	"cmp"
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
	"github.com/planetmesh/planetmesh/overlay/internal/records/introduce"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// UnreachableError says why a host of the mesh is unreachable. It matches ErrNoPath if its
// gateway is down, ErrUnknownGateway if no gateway announces the host, and Err.
type UnreachableError struct {
	Host     string   // what was asked for: a name or an address
	Gateways []string // names of the gateways that should have it; none if there are none
	Reason   string   // what is wrong, in words
	Err      error    // what ended the waiting, such as context.DeadlineExceeded; may be nil

	is error
}

// Error names the host, the gateways that are down, and why.
func (e *UnreachableError) Error() string {
	text := e.Host + ": " + e.Reason
	if e.Err != nil {
		text += " (" + e.Err.Error() + ")"
	}
	return text
}

// Unwrap returns the errors that this one matches.
func (e *UnreachableError) Unwrap() []error {
	return slices.DeleteFunc([]error{e.is, e.Err}, func(err error) bool { return err == nil })
}

// Timeout reports whether the dial waited for a gateway, as in net.Error.
func (e *UnreachableError) Timeout() bool { return len(e.Gateways) > 0 || isTimeout(e.Err) }

// Temporary is Timeout, as in net.Error.
func (e *UnreachableError) Temporary() bool { return e.Timeout() }

// ErrNoIPv4 says that a program cannot send to an IPv4 address, because its gateway announces no IPv4 prefix and so
// has no source address. It is also syscall.ENETUNREACH.
var ErrNoIPv4 = netstack.ErrNoIPv4

// How long a dial waits for a route, if its context allows.
const (
	// dialTimeout is for a gateway that is known and not reached: an
	// introduction and the probes after it.
	dialTimeout = introduce.Timeout + 2*time.Second
	// dialUnknown is for a host that no known gateway announces: a gateway that just
	// joined hears of all others within a second of its first introduction.
	dialUnknown = 2 * time.Second
	// dialRecheck bounds the delay after a lost event.
	dialRecheck = time.Second
)

// DialContext connects through the mesh. The host of address is a gateway's
// name, a site's name (its first gateway that is up), HOST.SITE.MESH.internal, or an
// address: the overlay address of a gateway, or one behind it. It needs DeviceNetstack: else
// ErrUnsupported, since the host's own sockets do it.
//
// After Open it waits until the gateway is reached, for ten seconds at most.
// Errors are *net.OpError. In it is an *UnreachableError, which is also the
// error of ctx, where no gateway has the host, or the one that has it does not
// answer; else ErrNoIPv4, or a syscall.Errno such as ECONNREFUSED.
//
// The connection behaves like a *net.TCPConn or a *net.UDPConn and has their methods, except those that need a file
// descriptor. Keep-alive is on, as with net.Dial.
func (m *Mesh) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return stack.DialContext(ctx, network, address) // which knows what is wrong
	}
	var to netip.Addr
	if host, err = m.awaitName(ctx, network, host, true); err == nil {
		to, err = m.awaitRoute(ctx, host, true)
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	conn, err := stack.DialContext(ctx, network, net.JoinHostPort(to.String(), port))
	noAnswer := isTimeout(err) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
	if noAnswer && !errors.Is(err, ErrNoIPv4) && !m.isLocal(to) {
		op := &net.OpError{Op: "dial", Net: network, Err: m.unreachable(host, errors.Unwrap(err))}
		if inner, ok := errors.AsType[*net.OpError](err); ok {
			op.Addr = inner.Addr
		}
		return nil, op
	}
	return conn, err
}

// WaitReachable waits until packets get to a gateway: one of that name, any of
// that site, or the one that has that address. It needs no network stack. The
// error is an *UnreachableError, which is also the error of ctx, or ErrClosed.
func (m *Mesh) WaitReachable(ctx context.Context, host string) error {
	if err := loop.Closed(m.stopped); err != nil {
		return err
	}
	host, err := m.awaitName(ctx, "", host, false)
	if err == nil {
		_, err = m.awaitRoute(ctx, host, false)
	}
	return err
}

// awaitRoute waits until host is reachable, and returns its address. limited applies the timeouts of a dial.
func (m *Mesh) awaitRoute(ctx context.Context, host string, limited bool) (netip.Addr, error) {
	addr, reached, _ := m.lookUp(host)
	if reached {
		return addr, nil
	}
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	events := m.Watch(watching) // of every change that lookUp may see
	again := time.NewTicker(dialRecheck)
	defer again.Stop()
	var unknown, silent <-chan time.Time
	if limited {
		unknown, silent = time.After(dialUnknown), time.After(dialTimeout)
	}
	for {
		addr, reached, known := m.lookUp(host)
		if reached {
			return addr, nil
		}
		if limited && m.publisher.Excluded() {
			return addr, m.unreachable(host, nil)
		}
		select {
		case <-m.stopped:
			return addr, ErrClosed
		case <-ctx.Done():
			return addr, m.unreachable(host, ctx.Err())
		case _, open := <-events:
			if !open {
				events = nil // ctx or the mesh ends
			}
		case <-again.C:
		case <-unknown:
			if !known {
				return addr, m.unreachable(host, nil)
			}
		case <-silent:
			return addr, m.unreachable(host, nil)
		}
	}
}

// lookUp returns the current address of host, whether it is reachable, and whether a known gateway has it.
func (m *Mesh) lookUp(host string) (addr netip.Addr, reached, known bool) {
	addr, named := m.owners(host)
	if addr.IsValid() && m.isLocal(addr) {
		return addr, true, true
	}
	for _, r := range named {
		if r.ID == m.self.ID || m.isUp(r.ID) && (!addr.IsValid() || m.routesVia(r.ID, addr)) {
			return cmp.Or(addr, r.Overlay), true, true
		}
	}
	return addr, false, len(named) > 0
}

// owners returns the address, if host is one, and the peers that have it; else the gateways of that name.
func (m *Mesh) owners(host string) (netip.Addr, []*record.Record) {
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return addr, m.named(host)
	}
	addr = addr.Unmap()
	return addr, slices.DeleteFunc(m.registry.Members(), func(r *record.Record) bool { return r.ID == m.self.ID || !announces(r, addr) })
}

func announces(r *record.Record, addr netip.Addr) bool {
	if r.Overlay == addr {
		return true
	}
	for _, route := range r.Routes {
		if route.Prefix.Contains(addr) {
			return true
		}
	}
	return false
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
		return nil, err
	}
	return stack.Listen(network, m.withoutOwnName(address))
}

// ListenPacket listens for UDP datagrams from the mesh, as Listen.
func (m *Mesh) ListenPacket(network, address string) (net.PacketConn, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, err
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
	if err := loop.Closed(m.stopped); err != nil {
		return nil, err
	}
	stack := m.device.Netstack()
	if stack == nil {
		return nil, fmt.Errorf("device %s has no network stack: %w", m.cfg.Device, ErrUnsupported)
	}
	return stack, nil
}

// unreachable says why a host is not reached. cause ended the waiting, or is nil.
func (m *Mesh) unreachable(host string, cause error) error {
	e := &UnreachableError{Host: host, Err: cause}
	if why := m.publisher.Exclusion(); why != "" {
		e.is, e.Reason = ErrNoPath, "this gateway was "+string(why)+", and needs a new ticket and an empty store"
		return e
	}
	addr, named := m.owners(host)
	if len(named) == 0 {
		e.is, e.Reason = ErrUnknownGateway, "no gateway or site of the mesh has this name"
		if addr.IsValid() {
			e.Reason = "no gateway of the mesh announces this address"
		} else if m.isAmbiguous(host) {
			e.Reason = "several other organisations use this name, another organisation has used it, or strict does not resolve it; use the ID or an address of the gateway"
		}
		return e
	}
	status := make(map[string]PeerStatus)
	for _, p := range m.peerStatuses(m.self.Now()) {
		status[p.ID] = p
	}
	var reasons []string
	active := m.activeInstead(addr)
	for _, r := range named {
		p, name := status[r.ID.String()], r.Chain.Certificate.Gateway
		e.Gateways = append(e.Gateways, name)
		trouble := p.Trouble(m.self.Now())
		switch {
		case trouble != "":
			e.is = ErrNoPath
		case addr.IsValid() && !m.routesVia(r.ID, addr):
			e.is, trouble = ErrNoPath, m.notInstalled(addr)
		case active != "":
			e.is, trouble = ErrNoPath, "it is up, and accepts the source address of this member only from "+active
		default:
			trouble = "it is up, and the host behind it does not answer"
		}
		reasons = append(reasons, fmt.Sprintf("gateway %s of site %s: %s", name, r.Chain.Certificate.Site, trouble))
	}
	e.Reason = strings.Join(reasons, "; ")
	if e.Err == nil && e.is == nil {
		e.Err = syscall.ETIMEDOUT
	}
	return e
}

// activeInstead returns the other member of this site that is active for this gateway's source address towards to, or "".
func (m *Mesh) activeInstead(to netip.Addr) string {
	self := m.reconciler.Site().Self
	i := slices.IndexFunc(self.Announced, func(p netip.Prefix) bool { return p.Addr().Is4() })
	if i < 0 || !to.Is4() { // the source of IPv6 packets is the overlay address
		return ""
	}
	if active := m.site.Active(self.Announced[i]); active != self.Name {
		return active
	}
	return ""
}

// notInstalled says why an address of a gateway that is up is not reached.
func (m *Mesh) notInstalled(addr netip.Addr) string {
	desired := m.reconciler.Desired()
	for _, r := range desired.Refused {
		if r.Prefix.Contains(addr) {
			return fmt.Sprintf("its route %v is not installed here: %s", r.Prefix, r.Reason)
		}
	}
	for _, c := range desired.Conflicts {
		if c.Prefix.Contains(addr) {
			return fmt.Sprintf("%v belongs to %s: %s", c.Prefix, c.Winner, c.Reason)
		}
	}
	for _, s := range desired.Standby {
		if _, routed := m.reconciler.PeerFor(addr); !routed && s.Prefix.Contains(addr) {
			return fmt.Sprintf("its route %v is not installed here: %s", s.Prefix, s.Why)
		}
	}
	return "it is up, and another gateway is active for the address"
}

// routesVia reports whether the device sends packets for addr to a gateway.
func (m *Mesh) routesVia(id GatewayID, addr netip.Addr) bool {
	peer, ok := m.reconciler.PeerFor(addr)
	return ok && peer == id
}
