package overlay

import (
	"context"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Mesh is a running gateway, which [Open] returns. Its methods are safe for concurrent use.
type Mesh core.Mesh

// core returns the implementation. Mesh inherits none of its methods, and the packages of this module that need them
// convert the pointer in the same way.
func (m *Mesh) core() *core.Mesh { return (*core.Mesh)(m) }

// DialContext connects through the mesh over "tcp" or "udp". The host is the name of a gateway or a site, a DNS name that a
// site publishes, or an address in the mesh. A dial waits up to ten seconds for a path. It needs [DeviceNetstack].
//
// The error is a *net.OpError. It wraps an *[UnreachableError], [ErrNoIPv4], or an errno such as ECONNREFUSED.
func (m *Mesh) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return m.core().DialContext(ctx, network, address)
}

// Listen accepts TCP connections from the mesh. An address such as ":80" means all addresses of this gateway.
// It needs [DeviceNetstack].
func (m *Mesh) Listen(network, address string) (net.Listener, error) {
	return m.core().Listen(network, address)
}

// ListenPacket is [Mesh.Listen] for UDP.
func (m *Mesh) ListenPacket(network, address string) (net.PacketConn, error) {
	return m.core().ListenPacket(network, address)
}

// ProxyLAN serves the hosts of a LAN without privilege, until stop is called. For each TCP connection and UDP flow from the
// mesh to an announced address in prefixes, it calls dial and copies the data. It needs [DeviceNetstack].
func (m *Mesh) ProxyLAN(
	prefixes []netip.Prefix, dial func(ctx context.Context, network, address string) (net.Conn, error),
) (stop func(), err error) {
	return m.core().ProxyLAN(prefixes, dial)
}

// Lookup returns one address of a host, and waits for its gateway as a dial does. The resolver of this machine is never
// queried. The error is an *[UnreachableError] or [ErrClosed].
func (m *Mesh) Lookup(ctx context.Context, host string) (netip.Addr, error) {
	return m.core().Lookup(ctx, host)
}

// Resolver returns all reachable addresses of a host, for libraries that look up a name before they dial.
func (m *Mesh) Resolver() Resolver { return m.core().Resolver() }

// WaitReachable waits until packets get to a host, or until ctx ends. The errors are those of [Mesh.Lookup].
func (m *Mesh) WaitReachable(ctx context.Context, host string) error {
	return m.core().WaitReachable(ctx, host)
}

// Addrs returns the overlay address of this gateway, and then the other addresses of its network stack.
func (m *Mesh) Addrs() []netip.Addr { return m.core().Addrs() }

// WhoIs returns the gateway from which WireGuard accepts a source address, or [ErrUnknownGateway]. It sends no packet.
func (m *Mesh) WhoIs(addr netip.Addr) (Caller, error) { return m.core().WhoIs(addr) }

// Status returns a snapshot of this gateway's view of the mesh.
func (m *Mesh) Status() Status { return statusOf(m.core().Status()) }

// Self returns Status().Self without Shaping and Queue, and without the cost of describing every peer and route.
func (m *Mesh) Self() SelfStatus { return m.core().Self() }

// Peers returns the other members of a site of this organisation, or of all its sites if site is empty. It includes the
// members that are down, and no leaves. Without an error, the list is complete. The error is [ErrNoPath] if no other member has
// answered since the start, and [ErrUnsupported] on a leaf and for a site of leaves.
func (m *Mesh) Peers(ctx context.Context, site string) ([]Peer, error) {
	return m.core().Peers(ctx, site)
}

// AsPeer returns this gateway as its peers list it.
func (m *Mesh) AsPeer() Peer { return m.core().AsPeer() }

// Watch returns the events from now on. The channel is closed when ctx or the mesh ends. A reader that falls 256 events
// behind loses events.
func (m *Mesh) Watch(ctx context.Context) <-chan Event { return m.core().Watch(ctx) }

// SetACL replaces the local rules, Config.ACL. After a syntax error nothing has changed.
func (m *Mesh) SetACL(rules []string) error { return m.core().SetACL(rules) }

// ACL returns the local rules.
func (m *Mesh) ACL() []string { return m.core().ACL() }

// Ticket makes a ticket for a new gateway. The errors include [ErrNotIssuer], [ErrTicketRequest] and an *[OverlapError].
func (m *Mesh) Ticket(req TicketRequest) (Ticket, error) { return m.core().Ticket(req) }

// WidenGrant grants a member more prefixes or roles; Issuer.Withdraw is the reverse. The errors include [ErrNotIssuer],
// [ErrUnknownGateway] and an *[OverlapError].
func (m *Mesh) WidenGrant(ctx context.Context, req WidenRequest) (Widened, error) {
	return m.core().WidenGrant(ctx, req)
}

// Issuer returns this gateway's intermediate CA, or [ErrNotIssuer]. It first asks the other issuers for their members and
// tickets, for up to two seconds.
func (m *Mesh) Issuer() (*Issuer, error) { return m.core().Issuer() }

// Trust returns the administration of the CAs, the keys, the signed ACL and the audit log.
func (m *Mesh) Trust() *Trust { return m.core().Trust() }

// TestBed returns the WAN emulation, which adds latency and loss between sites.
func (m *Mesh) TestBed() *TestBed { return m.core().TestBed() }

// Close stops the gateway and restores the host. It first waits until the peers have acknowledged written data, and returns
// [ErrUndelivered] after five seconds without progress. Every call returns the same error.
func (m *Mesh) Close() error { return m.core().Close() }

// Shutdown is [Mesh.Close], but waits for written data until ctx ends, with or without progress.
func (m *Mesh) Shutdown(ctx context.Context) error { return m.core().Shutdown(ctx) }

// Wait blocks until the mesh has ended, and returns why: [ErrClosed] after Close, or an error such as [ErrEphemeralEnded].
func (m *Mesh) Wait() error { return m.core().Wait() }

// Done returns a channel that is closed when the mesh has ended.
func (m *Mesh) Done() <-chan struct{} { return m.core().Done() }
