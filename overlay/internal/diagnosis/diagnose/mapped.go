package diagnose

import (
	"context"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Mapped is the Network of a gateway whose LANs have other addresses in the mesh. Route, Echo and DialContext take and
// return the addresses of the mesh. The other methods are about packets on the host, and use the addresses of the LANs.
type Mapped struct {
	Network
	Map meshtypes.PrefixMap
}

// Route implements Network.
func (m Mapped) Route(to netip.Addr) (hostnet.HostRoute, error) {
	r, err := m.Network.Route(m.Map.ToLAN(to))
	r.Source = m.Map.ToMesh(r.Source)
	return r, err
}

// Echo implements Network.
func (m Mapped) Echo(ctx context.Context, to netip.Addr, size int) error {
	return m.Network.Echo(ctx, m.Map.ToLAN(to), size)
}

// DialContext implements Network.
func (m Mapped) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if to, err := netip.ParseAddrPort(address); err == nil {
		address = netip.AddrPortFrom(m.Map.ToLAN(to.Addr()), to.Port()).String()
	}
	return m.Network.DialContext(ctx, network, address)
}
