package overlay

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
)

// ErrUndelivered says that a peer did not acknowledge what was written to a TCP connection before it was closed.
var ErrUndelivered = netstack.ErrUndelivered

// drain ends the program's connections while packets still flow. Every call returns the same.
func (m *Mesh) drain() error {
	if stack := m.device.Netstack(); stack != nil {
		return stack.Shutdown()
	}
	return nil
}

// probeConnections ends the program's connections that a gateway has lost in a restart.
func (m *Mesh) probeConnections(id GatewayID) {
	r, known := m.registry.Get(id)
	if stack := m.device.Netstack(); stack != nil && known {
		stack.Probe(func(addr netip.Addr) bool { return announces(r, addr) })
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
		return !slices.Contains(stack.Addresses(), addr) && !slices.ContainsFunc(members(), func(r *record.Record) bool {
			return r.Overlay == addr || !m.self.Block.Contains(addr) && announces(r, addr)
		})
	})
}
