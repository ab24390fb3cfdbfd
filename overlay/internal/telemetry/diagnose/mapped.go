package diagnose

import (
	"context"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/netmap"
)

// Mapped is the Network of a gateway with mapped LANs. It takes and returns the addresses of the mesh.
type Mapped struct {
	Host Network
	Map  netmap.Table
}

// Route implements Network.
func (m Mapped) Route(to netip.Addr) (hostnet.HostRoute, error) {
	r, err := m.Host.Route(m.Map.ToLAN(to))
	r.Source = m.Map.ToMesh(r.Source)
	return r, err
}

// Neighbours implements Network.
func (m Mapped) Neighbours(f hostnet.Facts) ([]hostnet.Neighbour, error) {
	all, err := m.Host.Neighbours(f)
	for i, n := range all {
		all[i].Addr = m.Map.ToMesh(n.Addr)
	}
	return all, err
}

// Drops implements Network. Forward chains see the addresses of the LAN.
func (m Mapped) Drops(link string, f fw.Flow) ([]fw.Finding, error) {
	f.From, f.To = m.Map.ToLAN(f.From), m.Map.ToLAN(f.To)
	return m.Host.Drops(link, f)
}

// Translates implements Network. No other rule translates a mapped source.
func (m Mapped) Translates(link string, f fw.Flow, sources netip.Prefix) ([]fw.SourceNAT, error) {
	if m.Map.ToLAN(f.From) != f.From {
		return nil, nil
	}
	f.To = m.Map.ToLAN(f.To)
	return m.Host.Translates(link, f, sources)
}

// Echo implements Network.
func (m Mapped) Echo(ctx context.Context, to netip.Addr, size int) error {
	return m.Host.Echo(ctx, m.Map.ToLAN(to), size)
}

// DialContext implements Network.
func (m Mapped) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if to, err := netip.ParseAddrPort(address); err == nil {
		address = netip.AddrPortFrom(m.Map.ToLAN(to.Addr()), to.Port()).String()
	}
	return m.Host.DialContext(ctx, network, address)
}
