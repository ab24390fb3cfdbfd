package core

import (
	"context"
	"math"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
)

// With DeviceNetstack, TCP runs inside this process. No kernel delivers the data that is still buffered when the mesh
// stops. Close and Shutdown therefore drain the connections first: they wait until the peers have acknowledged that data.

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
