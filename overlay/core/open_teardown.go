package core

import (
	"context"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/peering/teardown"
)

// buildTeardown builds the component that ends the connections with a member when that member's run has ended.
func (m *Mesh) buildTeardown() {
	cfg := teardown.Config{
		Self:       m.self,
		Report:     m.report,
		Registry:   m.registry,
		Peers:      m.peers,
		Prober:     m.prober,
		API:        m.api,
		Leaves:     m.leaves,
		Forwards:   m.host.Managed(),
		PortClosed: m.portClosed,
	}
	if stack := m.device.Netstack(); stack != nil {
		cfg.Connections = stack
		cfg.ResetWriters = stack.ResetWriters
	} else if cfg.Forwards {
		m.hostConnections = m.platform.connections(m)
		cfg.Connections = m.hostConnections
		cfg.ProbeIPv6 = m.hostConnections.ProbeIPv6
	}
	m.teardown = teardown.New(cfg)
}

// portClosed reports whether a peer's endpoint answers with ICMP "port unreachable". The test needs a separate socket of
// the host. A virtual underlay does not carry the packets of that socket, and the bypass routes do not apply to them.
// In these two cases portClosed sends nothing and returns false.
func (m *Mesh) portClosed(ctx context.Context, endpoint netip.AddrPort) bool {
	entersMesh := m.host.Managed() && m.discovery.InsideMesh(endpoint.Addr())
	return m.cfg.ListenPacket == nil && !entersMesh && teardown.PortClosed(ctx, endpoint)
}
