package meshnet

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// Gateway is a program's membership in a mesh. Its methods are safe for concurrent use.
type Gateway struct {
	mesh      *overlay.Mesh
	transport *http.Transport
}

func newGateway(mesh *overlay.Mesh) *Gateway {
	// The timeouts of http.DefaultTransport, but no proxy from the environment: it is outside the mesh.
	return &Gateway{mesh, &http.Transport{
		DialContext: mesh.DialContext, ForceAttemptHTTP2: true,
		IdleConnTimeout: 90 * time.Second, TLSHandshakeTimeout: 10 * time.Second, ExpectContinueTimeout: time.Second,
	}}
}

// DialContext connects over "tcp" or "udp" to "host:port", where host is as in [Gateway.Lookup]. It waits up to ten
// seconds for a gateway that is not reached yet. Errors are *net.OpError; an [overlay.UnreachableError] inside says
// which gateway is missing, and why.
func (g *Gateway) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return g.mesh.DialContext(ctx, network, address)
}

// Listen accepts TCP connections from the mesh. An address such as ":80" means all of [Gateway.Addrs].
func (g *Gateway) Listen(network, address string) (net.Listener, error) {
	return g.mesh.Listen(network, address)
}

// ListenPacket sends and receives UDP datagrams in the mesh. The address is as in [Gateway.Listen].
func (g *Gateway) ListenPacket(network, address string) (net.PacketConn, error) {
	return g.mesh.ListenPacket(network, address)
}

// HTTPClient returns a new client that connects through the mesh and ignores HTTP_PROXY. All clients of a gateway
// share one connection pool.
func (g *Gateway) HTTPClient() *http.Client { return &http.Client{Transport: g.transport} }

// Lookup returns the address of a host, for APIs that take no name. A host is a gateway's name or ID, a site's name
// (its first gateway that is up), or an IP address in the mesh. DNS is never queried. It waits as a dial does; the
// error is an [overlay.UnreachableError] or [overlay.ErrClosed].
func (g *Gateway) Lookup(ctx context.Context, host string) (netip.Addr, error) {
	return g.mesh.Lookup(ctx, host)
}

// Addrs returns the addresses of this program: its IPv6 overlay address, then those that it was granted.
func (g *Gateway) Addrs() []netip.Addr { return g.mesh.Addrs() }

// Caller is the owner of a remote address, according to its certificate.
type Caller struct {
	// Gateway is the name of the gateway that routes the address. Of several in a site it is the active one.
	Gateway string
	// Site is the site of that gateway.
	Site string
	// Organisation is the owner of that site. The founder's has the name of the mesh. Check it together with Site
	// or Gateway: each organisation chooses its own names.
	Organisation string
	// LAN is true for an address in a prefix that the gateway announces, which may be any host behind it. It is
	// false for the gateway's overlay address.
	LAN bool
}

// WhoIs returns the owner of a remote address, given as "ip:port" or "ip", such as [http.Request.RemoteAddr]. It takes
// a table lookup and no network traffic, so call it for every request. The answer holds only for connections and
// datagrams of this Gateway, whose source addresses WireGuard has verified.
//
// The error is [overlay.ErrUnknownGateway] if no member routes the address, or [overlay.ErrClosed].
func (g *Gateway) WhoIs(remoteAddr string) (Caller, error) {
	remote, err := netip.ParseAddrPort(remoteAddr)
	addr := remote.Addr()
	if err != nil {
		if addr, err = netip.ParseAddr(remoteAddr); err != nil {
			return Caller{}, fmt.Errorf("owner of %q: want ip:port or ip: %w", remoteAddr, overlay.ErrUnknownGateway)
		}
	}
	caller, err := g.mesh.WhoIs(addr)
	return Caller(caller), err
}

// Mesh returns the gateway beneath, for everything that this package leaves out.
func (g *Gateway) Mesh() *overlay.Mesh { return g.mesh }

// Close stops the gateway and closes its listeners and connections. It waits up to five seconds until written data is
// acknowledged, and else returns [overlay.ErrUndelivered]. It may be called more than once.
func (g *Gateway) Close() error {
	g.transport.CloseIdleConnections()
	return g.mesh.Close()
}
