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
// as the peer's endpoint. It is connected to the gateway's port, which the kernel's packets come from
// and go to (docs/decisions/0008-kernel-wireguard-behind-the-port.md).

// wholeIPv6 is the smallest path MTU that needs no fragmentation: 1,280 bytes in WireGuard.
const wholeIPv6 = 1280 + 32

// hopBuffer is what the kernel may send at once to a hop, in bytes.
const hopBuffer = 4 << 20

// hops are those of a Port that is Shared.
type hops struct {
	running sync.WaitGroup

	mu    sync.Mutex // guards all below
	of    map[trust.GatewayID]*net.UDPConn
	whose map[netip.AddrPort]trust.GatewayID // by the address of a path
	paths map[trust.GatewayID]netip.AddrPort // the reverse of whose
}

func newHops() *hops {
	return &hops{
		of:    make(map[trust.GatewayID]*net.UDPConn),
		whose: make(map[netip.AddrPort]trust.GatewayID), paths: make(map[trust.GatewayID]netip.AddrPort),
	}
}

// Address is where a device that does not send through the Bind has to send packets for the
// peer; the zero value if there is no path.
func (e *Endpoint) Address() netip.AddrPort {
	r := e.path.Load()
	switch {
	case r == nil:
		return netip.AddrPort{}
	case r.path.IsDirect() && !e.narrow():
		return r.path.Addr()
	}
	if hop := e.port.hop(e.peer); hop != nil {
		return unmap(hop.LocalAddr().(*net.UDPAddr).AddrPort())
	}
	return netip.AddrPort{}
}

func (e *Endpoint) narrow() bool {
	fits := e.fits.Load()
	return fits > 0 && fits < wholeIPv6
}

// FragmentedPeers returns the addresses of peers that have a hop because of fragmentation, ascending. Packets
// from there must pass the hop too, or the kernel would reply directly. Safe for concurrent use.
func (p *Port) FragmentedPeers() (out []netip.AddrPort) {
	if p.hops == nil {
		return nil
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	for _, e := range p.endpoints {
		if r := e.path.Load(); r != nil && r.path.IsDirect() && e.narrow() {
			out = append(out, r.path.Addr())
		}
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	return out
}

// hop returns that of a peer, which is made if it has none; nil if it cannot be. It stays for
// as long as the peer does, and always leads along the present path: the kernel answers to
// where the last packet came from.
func (p *Port) hop(id trust.GatewayID) *net.UDPConn {
	h := p.hops
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if c := h.of[id]; c != nil {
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
	_ = c.SetReadBuffer(memlimit.Scale(hopBuffer)) // what the host allows
	h.of[id] = c
	h.running.Go(func() { p.fromKernel(c, pe.endpoint) }) // ends with the socket
	return c
}

// fromKernel sends on what the kernel sends to a hop.
func (p *Port) fromKernel(hop *net.UDPConn, to *Endpoint) {
	buf := make([]byte, MaxProbe+1)
	list := make([][]byte, 1)
	for {
		n, err := hop.Read(buf)
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // ICMP about a packet of ours, told once
			p.counters.receiveErrors.Add(1)
		case n > MaxProbe:
			p.counters.oversize.Add(1)
		case !isWireGuard(buf[:n]):
			p.counters.typ.Add(1)
		default:
			list[0] = buf[:n]
			_ = p.bind.Send(list, to) // counted
		}
	}
}

// toKernel hands over a packet that did not come to the kernel by itself, and reports
// whether it could.
func (p *Port) toKernel(b []byte, from conn.Endpoint) bool {
	if p.hops == nil {
		return false
	}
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

// sender is the peer that a packet seems to come from; the zero ID: none.
func (h *hops) sender(from conn.Endpoint) trust.GatewayID {
	if e, ok := from.(*relayed); ok {
		return e.peer
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.whose[endpointAddr(from)]
}

// note takes in the path of a peer. The zero value takes its hop away.
func (h *hops) note(id trust.GatewayID, path netip.AddrPort) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if before := h.paths[id]; h.whose[before] == id {
		delete(h.whose, before)
	}
	if path.IsValid() {
		h.whose[path] = id
		h.paths[id] = path
		return
	}
	if c := h.of[id]; c != nil {
		_ = c.Close() // datagrams leave nothing behind
	}
	delete(h.of, id)
	delete(h.paths, id)
}

// close ends all hops. The Port is closed, so that there are no new ones.
func (h *hops) close() {
	if h == nil {
		return
	}
	h.mu.Lock()
	for _, c := range h.of {
		_ = c.Close() // datagrams leave nothing behind
	}
	h.mu.Unlock()
	h.running.Wait()
}
