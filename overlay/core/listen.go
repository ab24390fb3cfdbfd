package core

import (
	"net"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// Listen listens for TCP connections from the mesh. The host of address is the overlay address, a name of this gateway
// (which stands for the overlay address), or any address of an announced prefix. An empty host means all these addresses.
// The listener's Addr is then the overlay address, or with "tcp4" the gateway's IPv4 address.
// The errors are as for DialContext.
func (m *Mesh) Listen(network, address string) (net.Listener, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	return stack.Listen(network, m.withoutOwnName(address))
}

// ListenPacket listens for UDP datagrams from the mesh, as Listen.
func (m *Mesh) ListenPacket(network, address string) (net.PacketConn, error) {
	stack, err := m.stack()
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	return stack.ListenPacket(network, m.withoutOwnName(address))
}

// withoutOwnName replaces a name of this gateway in an address by the overlay address.
func (m *Mesh) withoutOwnName(address string) string {
	host, port, err := net.SplitHostPort(address)
	isSelf := func(r *record.Record) bool { return r.ID == m.self.ID }
	if err != nil || !slices.ContainsFunc(m.membersNamed(host), isSelf) {
		return address
	}
	return net.JoinHostPort(m.self.Overlay.String(), port)
}
