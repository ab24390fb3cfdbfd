package overlaytest

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"syscall"
)

// Host is a simulated machine with one address in a Network. It opens in-memory UDP sockets with ListenPacket.
type Host struct {
	network *Network
	addr    netip.Addr
	number  uint32 // the index of the host in its network, in the order of creation
	nat     *NAT   // the innermost NAT in front of the host; nil if the host has a public address

	// The rest is guarded by Network.mu.
	stats    Stats
	nextPort uint16 // where the search for a free port begins

	current    netip.Addr // the address in datagrams; differs from addr after Gateway.Renumber
	uplink     Uplink     // the faults that SetUplink has set
	bottleneck bottleneck // the limits that SetCapacity has set
	stalled    *stalled   // a pointer keeps Host comparable
}

// stalled has the datagrams that wait while the host's uplink is stalled (Uplink.StallIn and Uplink.StallOut).
type stalled struct{ in, out []datagram }

// firstPort is the first port for sockets that ask for port zero. It is the beginning of the dynamic range
// (RFC 6335, section 6).
const firstPort = 49152

// Host returns the host that has addr, and creates that host at the first call.
func (n *Network) Host(addr netip.Addr) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hostLocked(addr, nil)
}

// hostLocked returns the host that has addr. It creates a missing host behind nat, or with a public address if nat is nil.
func (n *Network) hostLocked(addr netip.Addr, nat *NAT) *Host {
	h := n.hosts[addr]
	if h == nil {
		h = &Host{network: n, addr: addr, current: addr, number: uint32(len(n.hosts)), nat: nat, nextPort: firstPort, stalled: new(stalled)}
		n.hosts[addr] = h
		n.reachable[addr] = h
	}
	return h
}

// directionKey returns a map key for the direction from h to other. The key needs less memory than a pair.
func (h *Host) directionKey(other *Host) uint64 { return uint64(h.number)<<32 | uint64(other.number) }

// Addr is the host's own address.
func (h *Host) Addr() netip.Addr { return h.addr }

// Addrs is for overlay.Config.LocalAddrs.
func (h *Host) Addrs() []netip.Addr {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	return []netip.Addr{h.current}
}

// Stats returns what the host sent so far.
func (h *Host) Stats() Stats {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	return h.stats
}

// Crash takes the host's sockets off the network: they neither receive nor send, and their ports are
// free again. Their owner gets no error.
func (h *Host) Crash() {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	for at, s := range h.network.sockets {
		if s.host == h {
			delete(h.network.sockets, at)
			s.dead = true
		}
	}
}

// ListenPacket is for overlay.Config.ListenPacket. Port zero means any; a port
// in use is syscall.EADDRINUSE.
func (h *Host) ListenPacket(_ context.Context, port uint16) (net.PacketConn, error) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	local := netip.AddrPortFrom(h.addr, port)
	for port == 0 { // searches for a free port; only the break ends the loop
		local = netip.AddrPortFrom(h.addr, h.nextPort)
		if n.sockets[local] == nil {
			break
		}
		h.nextPort = max(h.nextPort+1, firstPort) // wraps around after 65535
	}
	if n.sockets[local] != nil {
		return nil, fmt.Errorf("listen %v: %w", local, syscall.EADDRINUSE)
	}
	s := &socket{host: h, local: local, arrived: make(chan struct{}, 1), changed: make(chan struct{})}
	n.sockets[local] = s
	return s, nil
}
