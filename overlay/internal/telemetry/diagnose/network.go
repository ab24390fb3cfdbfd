package diagnose

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/telemetry/measure"
)

// Network sends this gateway's own packets. A method that the device does not have returns errors.ErrUnsupported.
type Network interface {
	// Route says how a packet for an address leaves this host.
	Route(to netip.Addr) (hostnet.HostRoute, error)
	// Neighbours returns the ARP and NDP caches.
	Neighbours(hostnet.Facts) ([]hostnet.Neighbour, error)
	// Drops returns the chains of other firewalls that drop a forwarded flow. link is the mesh's interface.
	Drops(link string, f fw.Flow) ([]fw.Finding, error)
	// Translates returns the chains of other firewalls that rewrite the source of a forwarded flow, which is one of sources.
	Translates(link string, f fw.Flow, sources netip.Prefix) ([]fw.SourceNAT, error)
	// Echo pings with IP packets of size bytes, 0 for small ones, until one is answered or ctx ends.
	Echo(ctx context.Context, to netip.Addr, size int) error
	// DialContext opens a connection.
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Kernel is the Network of a gateway with a TUN device.
type Kernel struct{ *net.Dialer }

// Route implements Network.
func (Kernel) Route(to netip.Addr) (hostnet.HostRoute, error) {
	return hostnet.RouteTo(to, netip.Addr{})
}

// Neighbours implements Network.
func (Kernel) Neighbours(f hostnet.Facts) ([]hostnet.Neighbour, error) { return f.Neighbours() }

// Drops implements Network.
func (Kernel) Drops(link string, f fw.Flow) ([]fw.Finding, error) { return fw.DiagnoseFlow(link, f) }

// Translates implements Network.
func (Kernel) Translates(link string, f fw.Flow, sources netip.Prefix) ([]fw.SourceNAT, error) {
	return fw.DiagnoseNAT(link, f, sources)
}

// Echo implements Network.
func (Kernel) Echo(ctx context.Context, to netip.Addr, size int) error {
	_, err := measure.SizedEcho(ctx, to, size)
	return err
}

// Dialer is the Network of a gateway without a TUN device: it can at most open connections.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// Route implements Network.
func (Dialer) Route(netip.Addr) (hostnet.HostRoute, error) {
	return hostnet.HostRoute{}, errors.ErrUnsupported
}

// Neighbours implements Network.
func (Dialer) Neighbours(hostnet.Facts) ([]hostnet.Neighbour, error) {
	return nil, errors.ErrUnsupported
}

// Drops implements Network.
func (Dialer) Drops(string, fw.Flow) ([]fw.Finding, error) { return nil, errors.ErrUnsupported }

// Translates implements Network.
func (Dialer) Translates(string, fw.Flow, netip.Prefix) ([]fw.SourceNAT, error) {
	return nil, errors.ErrUnsupported
}

// Echo implements Network.
func (Dialer) Echo(context.Context, netip.Addr, int) error { return errors.ErrUnsupported }

// DialContext implements Network.
func (d Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return d(ctx, network, address)
}
