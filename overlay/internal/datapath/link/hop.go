package link

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// The kernel's WireGuard can only send whole packets to UDP addresses. A peer that is reached through
// a relay, over TLS or with fragmentation therefore gets a hop: a loopback socket that the kernel uses
// as the peer's endpoint (docs/decisions/0008-kernel-wireguard-behind-the-port.md).
//
// The kernel's WireGuard shares the gateway's UDP port (Config.Shared), so each hop is connected to that port on loopback.
//
//	outbound  the kernel sends to the hop, and fromKernel sends the packet along the peer's path
//	inbound   the Port unwraps a packet, and toKernel sends it from the hop to the kernel

// minUnfragmented is the smallest path MTU that needs no fragmentation: an IPv6 packet of 1,280 bytes in a WireGuard message.
const minUnfragmented = 1280 + 32

// hopBuffer is the size of a hop's receive buffer in bytes, which absorbs the bursts of the kernel.
const hopBuffer = 4 << 20

// hops has the hop sockets of a Port with Config.Shared. Its methods setPath and close accept a nil receiver.
type hops struct {
	running sync.WaitGroup // the goroutines that read the sockets

	mu      sync.Mutex // guards all below
	sockets map[trust.GatewayID]*net.UDPConn
	peerAt  map[netip.AddrPort]trust.GatewayID // the peer whose path has an address
	paths   map[trust.GatewayID]netip.AddrPort // the reverse of peerAt
}

func newHops() *hops {
	return &hops{
		sockets: make(map[trust.GatewayID]*net.UDPConn),
		peerAt:  make(map[netip.AddrPort]trust.GatewayID),
		paths:   make(map[trust.GatewayID]netip.AddrPort),
	}
}

// Address returns where a device that does not send through the Bind must send the peer's packets: to the peer directly,
// or to the peer's hop. It returns the zero value if there is no path.
func (e *Endpoint) Address() netip.AddrPort {
	r := e.path.Load()
	switch {
	case r == nil:
		return netip.AddrPort{}
	case r.path.IsDirect() && !e.needsFragmentation():
		return r.path.Addr()
	}
	if hop := e.port.hop(e.peer); hop != nil {
		return unmap(hop.LocalAddr().(*net.UDPAddr).AddrPort())
	}
	return netip.AddrPort{}
}

// needsFragmentation reports whether the path is too narrow for an IPv6 packet of the minimum MTU.
func (e *Endpoint) needsFragmentation() bool {
	fits := e.fragmentSize.Load()
	return fits > 0 && fits < minUnfragmented
}

// FragmentedPeers returns the addresses of peers that have a hop because of fragmentation, ascending.
// Even whole packets from those addresses must reach the kernel through the hop. The kernel would otherwise learn the
// peer's real address, and reply to it without fragmentation. Safe for concurrent use.
func (p *Port) FragmentedPeers() (out []netip.AddrPort) {
	if p.hops == nil {
		return nil
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	for _, e := range p.endpoints {
		if r := e.path.Load(); r != nil && r.path.IsDirect() && e.needsFragmentation() {
			out = append(out, r.path.Addr())
		}
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	return out
}

// hop returns the hop of a peer, and opens it on first use. It returns nil if no hop can be opened.
// The hop survives changes of the path, and always forwards along the current path. That is necessary because the kernel
// replies to the address from which the last packet came.
func (p *Port) hop(id trust.GatewayID) *net.UDPConn {
	h := p.hops
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if c := h.sockets[id]; c != nil {
		return c
	}
	pe := p.peer(id)
	if pe == nil || p.isClosed() {
		return nil
	}
	c, err := net.DialUDP("udp4", nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(p.LocalPort())})
	if err != nil {
		p.counters.noHop.Add(1)
		return nil
	}
	_ = c.SetReadBuffer(memlimit.Scale(hopBuffer)) // best effort: the host may allow less
	h.sockets[id] = c
	h.running.Go(func() { p.fromKernel(c, pe.endpoint) }) // ends with the socket
	return c
}

// fromKernel reads the kernel's packets from a hop and sends them to the peer, until the hop is closed.
func (p *Port) fromKernel(hop *net.UDPConn, to *Endpoint) {
	buf := make([]byte, MaxProbe+1)
	list := make([][]byte, 1)
	for {
		n, err := hop.Read(buf)
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // the socket reports an ICMP error for an earlier packet, once
			p.counters.receiveErrors.Add(1)
		case n > MaxProbe:
			p.counters.oversize.Add(1)
		case !isWireGuard(buf[:n]):
			p.counters.typ.Add(1)
		default:
			list[0] = buf[:n]
			_ = p.bind.Send(list, to) // Send counts the losses
		}
	}
}

// toKernel passes a WireGuard packet that the Port has received to the kernel, through the hop of the packet's sender.
// It reports whether that has succeeded.
func (p *Port) toKernel(b []byte, from conn.Endpoint) bool {
	if p.hops == nil {
		return false
	}
	// A second port is connected to one peer. For any other path, the source of the packet identifies the peer.
	sender := p.secondPorts.find(pathOf(from)).peer
	if sender.IsZero() {
		sender = p.hops.sender(from)
	}
	hop := p.hop(sender)
	if hop == nil {
		return false
	}
	_, err := hop.Write(b)
	return err == nil
}

// sender returns the peer that a packet seems to come from, or the zero ID.
func (h *hops) sender(from conn.Endpoint) trust.GatewayID {
	if e, ok := from.(*relayed); ok {
		return e.peer
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.peerAt[endpointAddr(from)]
}

// setPath records the address of a peer's path. The zero address closes the peer's hop.
func (h *hops) setPath(id trust.GatewayID, path netip.AddrPort) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if before := h.paths[id]; h.peerAt[before] == id {
		delete(h.peerAt, before)
	}
	if path.IsValid() {
		h.peerAt[path] = id
		h.paths[id] = path
		return
	}
	if c := h.sockets[id]; c != nil {
		_ = c.Close() // a UDP socket has nothing to flush
	}
	delete(h.sockets, id)
	delete(h.paths, id)
}

// close closes all hops and waits for their readers. The Port must be closed already, so that it opens no new hop.
func (h *hops) close() {
	if h == nil {
		return
	}
	h.mu.Lock()
	for _, c := range h.sockets {
		_ = c.Close() // a UDP socket has nothing to flush
	}
	h.mu.Unlock()
	h.running.Wait()
}
