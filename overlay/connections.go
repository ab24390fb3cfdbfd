package overlay

import (
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/teardown"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// ErrUndelivered says that a peer did not acknowledge what was written to a TCP connection before it was closed.
var ErrUndelivered = netstack.ErrUndelivered

// Shutdown is Close, but waits for the acknowledgement of written data until ctx ends, with or without progress. The
// mesh is closed when it returns. If ctx has ended the wait, the error matches ErrUndelivered and the error of ctx.
// The first call of Close or Shutdown decides how long both wait.
func (m *Mesh) Shutdown(ctx context.Context) error {
	_ = m.drainUntil(ctx, math.MaxInt64) // Close returns it
	return m.Close()
}

// stallTimeout is how long Close waits while the peers acknowledge nothing.
const stallTimeout = 5 * time.Second

// drain is the wait of Close.
func (m *Mesh) drain() error { return m.drainUntil(context.Background(), stallTimeout) }

// drainUntil ends the program's connections while packets still flow. Every call returns the same.
func (m *Mesh) drainUntil(ctx context.Context, stall time.Duration) error {
	stack := m.device.Netstack()
	if stack == nil {
		return nil
	}
	defer m.membership.AwaitFirstRenewal(ctx)
	return stack.Shutdown(ctx, stall)
}

// buildTeardown builds the component that ends the connections of members whose run has ended.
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
	} else if cfg.Forwards {
		m.hostConnections = router.NewConnections(m.cfg.Interface, m.report)
		cfg.Connections = m.hostConnections
	}
	m.teardown = teardown.New(cfg)
}

// portClosed uses a socket of the host, which neither a virtual underlay nor the bypass routes know.
func (m *Mesh) portClosed(ctx context.Context, endpoint netip.AddrPort) bool {
	entersMesh := m.host.Managed() && m.discovery.InsideMesh(endpoint.Addr())
	return m.cfg.ListenPacket == nil && !entersMesh && teardown.PortClosed(ctx, endpoint)
}
