package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/measure"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// Network sends and observes test packets, and reads the routes of this host. A method that this gateway's kind of device
// does not support returns errors.ErrUnsupported.
type Network interface {
	// Route says how a packet for an address leaves this host.
	Route(to netip.Addr) (hostnet.HostRoute, error)
	// Neighbours returns the ARP and NDP caches.
	Neighbours(hostnet.Facts) ([]hostnet.Neighbour, error)
	// DiagnosePort returns the chains of other firewalls that close a port. It is fw.DiagnosePort.
	DiagnosePort(link string, port fw.Port, uplinks []fw.Uplink) ([]fw.Finding, error)
	// Sender makes test packets arrive on link, as if a neighbour had sent them. It is flowtrace.NewSender.
	Sender(link string, from hostnet.MAC, to netip.Addr) (flowtrace.Sender, error)
	// Observe starts to record what this host does with the test packets. It is flowtrace.Observe.
	Observe(flowtrace.Config) (Observer, error)
	// Examine sends test packets to LAN hosts, and reports which packets each host answers. It is flowtrace.Examine.
	Examine(context.Context, flowtrace.Config, []flowtrace.Host) ([]flowtrace.Answers, error)
	// Solicit sends ARP requests or neighbour solicitations, and reports on which links a host answers. It is flowtrace.Solicit.
	Solicit(context.Context, []flowtrace.Host) (map[string]bool, error)
	// Echo pings with IP packets of size bytes, 0 for small ones, until one is answered or ctx ends.
	Echo(ctx context.Context, to netip.Addr, size int) error
	// DialContext opens a connection.
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Observer has the methods of flowtrace.Observer.
type Observer interface {
	Captured() flowtrace.Fates
	Finish() flowtrace.Observation
}

// Kernel is the Network of a gateway with a TUN device.
type Kernel struct{ *net.Dialer }

// Route implements Network.
func (Kernel) Route(to netip.Addr) (hostnet.HostRoute, error) {
	return hostnet.RouteTo(to, netip.Addr{})
}

// Neighbours implements Network.
func (Kernel) Neighbours(f hostnet.Facts) ([]hostnet.Neighbour, error) { return f.Neighbours() }

// DiagnosePort implements Network.
func (Kernel) DiagnosePort(link string, port fw.Port, uplinks []fw.Uplink) ([]fw.Finding, error) {
	return fw.DiagnosePort(link, port, uplinks)
}

// Sender implements Network.
func (Kernel) Sender(link string, from hostnet.MAC, to netip.Addr) (flowtrace.Sender, error) {
	return flowtrace.NewSender(link, from, to)
}

// Observe implements Network.
func (Kernel) Observe(cfg flowtrace.Config) (Observer, error) { return flowtrace.Observe(cfg) }

// Examine implements Network.
func (Kernel) Examine(ctx context.Context, cfg flowtrace.Config, hosts []flowtrace.Host) ([]flowtrace.Answers, error) {
	return flowtrace.Examine(ctx, cfg, hosts)
}

// Solicit implements Network.
func (Kernel) Solicit(ctx context.Context, hosts []flowtrace.Host) (map[string]bool, error) {
	return flowtrace.Solicit(ctx, hosts)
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

var errNoTUN = fmt.Errorf("that needs device tun: %w", errors.ErrUnsupported)

// DiagnosePort implements Network.
func (Dialer) DiagnosePort(string, fw.Port, []fw.Uplink) ([]fw.Finding, error) { return nil, errNoTUN }

// Sender implements Network.
func (Dialer) Sender(string, hostnet.MAC, netip.Addr) (flowtrace.Sender, error) { return nil, errNoTUN }

// Observe implements Network.
func (Dialer) Observe(flowtrace.Config) (Observer, error) { return nil, errNoTUN }

// Examine implements Network.
func (Dialer) Examine(context.Context, flowtrace.Config, []flowtrace.Host) ([]flowtrace.Answers, error) {
	return nil, errNoTUN
}

// Solicit implements Network.
func (Dialer) Solicit(context.Context, []flowtrace.Host) (map[string]bool, error) {
	return nil, errNoTUN
}

// Echo implements Network.
func (Dialer) Echo(context.Context, netip.Addr, int) error { return errors.ErrUnsupported }

// DialContext implements Network.
func (d Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return d(ctx, network, address)
}
