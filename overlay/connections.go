package overlay

import (
	"context"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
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

// probeConnections ends the program's connections that a gateway has lost in a restart.
func (m *Mesh) probeConnections(id GatewayID) {
	r, known := m.registry.Get(id)
	if stack := m.device.Netstack(); stack != nil && known {
		stack.Probe(r.HasAddress)
	}
}

// resetOrphans ends the program's connections to addresses that no member has any more. Those to a LAN with
// another gateway stay.
func (m *Mesh) resetOrphans() {
	stack := m.device.Netstack()
	if stack == nil {
		return
	}
	members := sync.OnceValue(m.registry.Members)
	stack.Reset(func(addr netip.Addr) bool {
		return !slices.Contains(stack.Addresses(), addr) && !m.usesExit(addr) && !slices.ContainsFunc(members(), func(r *record.Record) bool {
			return r.Overlay == addr || !m.self.Block.Contains(addr) && r.HasAddress(addr)
		})
	})
}
