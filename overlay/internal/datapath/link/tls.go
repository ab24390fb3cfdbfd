package link

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Where a network blocks UDP, a path can carry the same datagrams in a TLS connection over TCP. Package tlstunnel has the
// connections (Port.tunnels), and puts the datagrams that it receives into the Port's inbox.

// tlsEndpoint is the endpoint at the other end of a TLS connection or of a second port. Immutable.
type tlsEndpoint struct{ addr netip.AddrPort }

func (*tlsEndpoint) ClearSrc()             {}
func (*tlsEndpoint) SrcToString() string   { return "" }
func (*tlsEndpoint) SrcIP() netip.Addr     { return netip.Addr{} }
func (e *tlsEndpoint) DstToString() string { return e.addr.String() }
func (e *tlsEndpoint) DstToBytes() []byte  { return addrPortBytes(e.addr) }
func (e *tlsEndpoint) DstIP() netip.Addr   { return e.addr.Addr() }

// TLSPath returns the path over TLS to a gateway that listens at an address; the zero value if this Port
// has TLS off. The connection is dialled on first use.
func (p *Port) TLSPath(server netip.AddrPort) via.Path {
	if p.tunnels == nil {
		return via.Path{}
	}
	return p.tunnels.To(server)
}

// HasTLS reports whether paths over TLS are enabled.
func (p *Port) HasTLS() bool { return p.tunnels != nil }

// ProxyError says why the last TLS connection through the HTTP proxy of HTTPS_PROXY failed; nil if it did not.
func (p *Port) ProxyError() error {
	if p.tunnels == nil {
		return nil
	}
	return p.tunnels.ProxyError()
}

// Remote is the remote address of a path over TLS or from a second port; the zero value if unknown.
func (p *Port) Remote(way via.Path) netip.AddrPort {
	if p.tunnels == nil || way.IsSecondPort() {
		return p.secondPorts.find(way).remote
	}
	return p.tunnels.RemoteAddr(way)
}

// ServeTLS accepts TLS connections of other gateways until ctx ends, and closes the listener.
func (p *Port) ServeTLS(ctx context.Context, listener net.Listener) error {
	return p.tunnels.Serve(ctx, listener)
}

// ofMesh reports whether b proves that its sender belongs to the mesh. Package tlstunnel asks that about a connection's datagrams.
// The proof is the mesh tag. Relayed data (typeRelayData) has no tag, and must be authenticated under the key of a peer.
// A WireGuard message proves nothing.
func (p *Port) ofMesh(b []byte) bool {
	switch {
	case len(b) < headerLen || isWireGuard(b):
		return false
	case b[0] == typeRelayData:
		return p.authenticate(new(relayBatch), slices.Clone(b)).session != nil // authenticate changes its argument
	case b[0] == typeRelay:
		return len(b) > relayAt && p.tags.verify(b[:relayAt])
	default:
		return p.tags.verify(b)
	}
}
