package meshnet

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet/internal/rebind"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Gateway is a program's membership in a mesh. Its methods are safe for concurrent use.
//
// A Gateway wraps an [overlay.Mesh]. If an ephemeral member's certificate expires and the member joins again, the Gateway
// replaces that Mesh with a new Mesh. Dials and lookups wait for the new Mesh, and listeners and UDP sockets move to it.
type Gateway struct {
	state     atomic.Pointer[state]
	wanted    chan struct{} // capacity 1: signals that a call waits for the next mesh, so that run tries to join sooner
	sockets   *rebind.Set   // moves listeners and UDP sockets to the next mesh; nil unless the member is ephemeral
	transport *http.Transport

	stop    *context.CancelFunc // ends run; a pointer keeps Gateway comparable
	done    chan struct{}       // closed when run has ended
	failure error               // why the member could not join again; valid once done is closed
}

// state is the last mesh that a Gateway has opened. An ephemeral member opens a new mesh each time it joins again; see
// Gateway.run. A state is replaced, and never changed.
type state struct {
	mesh     *overlay.Mesh
	err      error         // set if mesh has ended: why there is no next mesh, or none yet
	replaced chan struct{} // closed when the next state is stored; nil if there will be none
}

// newGateway wraps an open mesh. reusable is the ticket with which an ephemeral member can join again, or nil.
// The gateway keeps the values of ctx, but does not end with ctx.
func newGateway(ctx context.Context, mesh *overlay.Mesh, c overlay.Config, reusable *overlay.Ticket) *Gateway {
	g := &Gateway{stop: new(context.CancelFunc), done: make(chan struct{}), wanted: make(chan struct{}, 1)}
	first := &state{mesh: mesh}
	if reusable != nil {
		first.replaced = make(chan struct{})
	}
	g.state.Store(first)
	if mesh.Self().Ephemeral {
		g.sockets = rebind.NewSet(mesh)
	}
	// The transport has the timeouts of http.DefaultTransport. It uses no proxy from the environment, because such a proxy
	// is outside the mesh.
	g.transport = &http.Transport{
		DialContext: g.DialContext, ForceAttemptHTTP2: true,
		IdleConnTimeout: 90 * time.Second, TLSHandshakeTimeout: 10 * time.Second, ExpectContinueTimeout: time.Second,
	}
	ctx, *g.stop = context.WithCancel(context.WithoutCancel(ctx))
	go g.run(ctx, c, reusable) // ends with the member, or in Close
	return g
}

// DialContext connects over "tcp" or "udp" to "host:port", where host is as in [Gateway.Lookup]. Dials of a site's name
// spread over its replicas, and a TCP dial tries the next address if one fails. A dial waits up to ten seconds for a
// path to the gateway. It also waits up to ten seconds while this ephemeral member joins again. Errors are *net.OpError,
// and match [ErrNoPath], [ErrUnknownGateway], [ErrDenied], [ErrNoIPv4] or an errno such as ECONNREFUSED.
//
// A TCP connection is reset within a minute after the program at its other end has ended.
// If that program's machine has disappeared, a third member must confirm that, unless written data is unacknowledged.
// If the replica of a TCP connection stops answering while another replica answers, the connection is reset.
func (g *Gateway) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := withMesh(ctx, g, func(mesh *overlay.Mesh) (net.Conn, error) { return mesh.DialContext(ctx, network, address) })
	return conn, opError("dial", network, err)
}

// Listen accepts TCP connections from the mesh. An address such as ":80" means all of [Gateway.Addrs].
func (g *Gateway) Listen(network, address string) (net.Listener, error) {
	listener, err := withMesh(context.Background(), g, func(mesh *overlay.Mesh) (net.Listener, error) {
		if g.sockets == nil {
			return mesh.Listen(network, address)
		}
		return g.sockets.Listen(network, address)
	})
	return listener, opError("listen", network, err)
}

// ListenPacket sends and receives UDP datagrams in the mesh. The address is as in [Gateway.Listen].
func (g *Gateway) ListenPacket(network, address string) (net.PacketConn, error) {
	conn, err := withMesh(context.Background(), g, func(mesh *overlay.Mesh) (net.PacketConn, error) {
		if g.sockets == nil {
			return mesh.ListenPacket(network, address)
		}
		return g.sockets.ListenPacket(network, address)
	})
	return conn, opError("listen", network, err)
}

// opError wraps an error in a *net.OpError, as package net does. If err is nil or a *net.OpError already, it stays unchanged.
func opError(op, network string, err error) error {
	if _, wrapped := err.(*net.OpError); wrapped || err == nil {
		return err
	}
	return &net.OpError{Op: op, Net: network, Err: err}
}

// HTTPClient returns a new client that connects through the mesh and ignores HTTP_PROXY. All clients of a gateway
// share one connection pool.
func (g *Gateway) HTTPClient() *http.Client { return &http.Client{Transport: g.transport} }

// Lookup returns one address of a host, for APIs that take no name. A host is a gateway's name or ID, a site's name
// (its first gateway that is up), or an IP address in the mesh. DNS is never queried. It waits as
// [Gateway.Resolver] does; the error matches [ErrNoPath], [ErrUnknownGateway] or [ErrClosed].
func (g *Gateway) Lookup(ctx context.Context, host string) (netip.Addr, error) {
	return withMesh(ctx, g, func(mesh *overlay.Mesh) (netip.Addr, error) { return mesh.Lookup(ctx, host) })
}

// Resolver returns all addresses of a host, in the order in which a dial tries them. It is for libraries such as pgx,
// which look up a host before they call their dial function. It waits as a dial does, and the lookup of a site also waits
// for the first probes of all its members. Members that are down are missing; [Gateway.Peers] lists them.
func (g *Gateway) Resolver() overlay.Resolver {
	return func(ctx context.Context, network, host string) ([]netip.Addr, error) {
		return withMesh(ctx, g, func(mesh *overlay.Mesh) ([]netip.Addr, error) { return mesh.Resolver()(ctx, network, host) })
	}
}

// Addrs returns the addresses of this program: its IPv6 overlay address, then those that it was granted.
func (g *Gateway) Addrs() []netip.Addr { return g.Mesh().Addrs() }

// Caller is the owner of a remote address, according to its certificate. [meshtypes.Caller] has its fields: Gateway, Site,
// Organisation, LAN and ID.
type Caller = meshtypes.Caller

// WhoIs returns the owner of a remote address, given as "ip:port" or "ip", such as [http.Request.RemoteAddr]. It takes
// a table lookup and no network traffic, so call it for every request. The answer holds only for connections and
// datagrams of this Gateway, whose source addresses WireGuard has verified.
//
// The error is [ErrUnknownGateway] if no member routes the address, or [ErrClosed].
func (g *Gateway) WhoIs(remoteAddr string) (Caller, error) {
	remote, err := netip.ParseAddrPort(remoteAddr)
	addr := remote.Addr()
	if err != nil {
		if addr, err = netip.ParseAddr(remoteAddr); err != nil {
			return Caller{}, fmt.Errorf("owner of %q: want ip:port or ip: %w", remoteAddr, overlay.ErrUnknownGateway)
		}
	}
	return g.Mesh().WhoIs(addr)
}

// Mesh returns the underlying mesh, for everything that this package leaves out. An ephemeral member that has joined
// again has a new mesh, with the settings of Config.Overlay and the rules of [overlay.Mesh.SetACL].
func (g *Gateway) Mesh() *overlay.Mesh { return g.state.Load().mesh }

// Wait blocks until the gateway has ended and will not join again, and returns why: [ErrClosed] after Close,
// else an error such as [ErrEphemeralEnded].
func (g *Gateway) Wait() error {
	<-g.done
	return cmp.Or(g.failure, g.Mesh().Wait())
}

// Close stops the gateway and closes its listeners and connections. It waits until written data is acknowledged, and
// returns [ErrUndelivered] after five seconds without progress. It may be called more than once.
func (g *Gateway) Close() error { return g.close((*overlay.Mesh).Close) }

// Shutdown is Close, but waits for the acknowledgement of written data until ctx ends, with or without progress. The
// gateway is closed when it returns.
func (g *Gateway) Shutdown(ctx context.Context) error {
	return g.close(func(mesh *overlay.Mesh) error { return mesh.Shutdown(ctx) })
}

// close first stops run, so that no new mesh is opened, and then closes the current mesh with closeMesh.
func (g *Gateway) close(closeMesh func(*overlay.Mesh) error) error {
	(*g.stop)()
	<-g.done
	g.transport.CloseIdleConnections()
	return cmp.Or(g.failure, closeMesh(g.Mesh()))
}
