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
	_ = m.drainUntil(ctx, math.MaxInt64) // no stall timeout; Close returns the same error again
	return m.Close()
}

// stallTimeout is how long Close waits while the peers acknowledge nothing.
const stallTimeout = 5 * time.Second

// drain is drainUntil for Close, which has no deadline but gives up after stallTimeout without progress.
func (m *Mesh) drain() error { return m.drainUntil(context.Background(), stallTimeout) }

// drainUntil closes the program's connections while the device still forwards, and waits until the peers have acknowledged
// the written data. It gives up when ctx ends, or when the peers acknowledge nothing for the time stall. Afterwards it
// lets a due renewal of the certificate finish. Every call returns the same error. Without a netstack it does nothing.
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

// portClosed reports whether a peer's endpoint answers with ICMP "port unreachable". The test needs a separate socket of
// the host. A virtual underlay does not carry the packets of that socket, and the bypass routes do not apply to them.
// In these two cases portClosed sends nothing and returns false.
func (m *Mesh) portClosed(ctx context.Context, endpoint netip.AddrPort) bool {
	entersMesh := m.host.Managed() && m.discovery.InsideMesh(endpoint.Addr())
	return m.cfg.ListenPacket == nil && !entersMesh && teardown.PortClosed(ctx, endpoint)
}
