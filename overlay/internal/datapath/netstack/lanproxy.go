package netstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
)

const (
	// maxProxiedTCP bounds the proxied TCP connections; further ones are reset.
	maxProxiedTCP = 4096
	// maxProxiedUDP bounds the proxied UDP flows; a further one replaces the oldest.
	maxProxiedUDP = 1024
	// lanDialTimeout bounds the wait for a host of the LAN.
	lanDialTimeout = 30 * time.Second
)

// lanProxy lets a program without privileges, which cannot forward IP packets, connect the mesh to a LAN. The proxy
// terminates the connections from the mesh to some prefixes. For each connection, it dials the same address on the LAN
// and copies the data. It gets only packets that have passed the ACL, are for an announced address, and belong to no
// socket. In the ID of a flow, the local address is the LAN host and the remote address is the client.
type lanProxy struct {
	stack    *Stack
	prefixes []netip.Prefix
	dial     func(ctx context.Context, network, address string) (net.Conn, error)

	mu       sync.Mutex // guards the rest
	tcp, udp map[stack.TransportEndpointID]*proxiedFlow
	started  uint64 // the number of flows so far
	stopped  bool
}

// proxiedFlow is a TCP connection or a UDP flow of the proxy.
type proxiedFlow struct {
	number uint64 // lanProxy.started at the start of the flow; the oldest flow has the lowest number
	cancel context.CancelFunc
}

// ProxyLAN proxies the TCP connections and UDP flows from the mesh to prefixes through dial, until stop is called. Only
// one proxy can run at a time. See overlay.Mesh.ProxyLAN.
func (s *Stack) ProxyLAN(prefixes []netip.Prefix, dial func(ctx context.Context, network, address string) (net.Conn, error)) (stop func(), err error) {
	p := &lanProxy{
		stack: s, prefixes: prefixes, dial: dial,
		tcp: make(map[stack.TransportEndpointID]*proxiedFlow), udp: make(map[stack.TransportEndpointID]*proxiedFlow),
	}
	if !s.lan.CompareAndSwap(nil, p) {
		return nil, errors.New("a LAN proxy is running already")
	}
	return p.stop, nil
}

// stop ends all flows; it does nothing on nil.
func (p *lanProxy) stop() {
	if p == nil {
		return
	}
	p.stack.lan.CompareAndSwap(p, nil)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
	for _, f := range p.tcp {
		f.cancel()
	}
	for _, f := range p.udp {
		f.cancel()
	}
}

// serves reports whether a packet is for a proxied host. A nil proxy serves no host.
func (p *lanProxy) serves(id stack.TransportEndpointID) bool {
	to := netipAddr(id.LocalAddress)
	return p != nil && to.IsGlobalUnicast() && slices.ContainsFunc(p.prefixes, func(q netip.Prefix) bool { return q.Contains(to) })
}

// beginLocked registers a flow in flows. The returned context ends when the flow is evicted, the proxy stops, or the
// caller calls end, which also unregisters the flow.
func (p *lanProxy) beginLocked(flows map[stack.TransportEndpointID]*proxiedFlow, id stack.TransportEndpointID) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	if p.stopped {
		cancel()
	}
	p.started++
	f := &proxiedFlow{p.started, cancel}
	flows[id] = f
	return ctx, func() {
		cancel()
		p.mu.Lock()
		defer p.mu.Unlock()
		if flows[id] == f { // After an eviction, a newer flow may have the same ID.
			delete(flows, id)
		}
	}
}

// handleSYN starts to proxy a connection, and reports whether it has consumed the SYN. Otherwise gVisor sends a reset.
// The handshake completes only when the LAN host has accepted, so the client sees a closed port and a missing host as
// it would through a router.
func (p *lanProxy) handleSYN(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	p.mu.Lock()
	if p.tcp[id] != nil { // The SYN is a retransmission.
		p.mu.Unlock()
		return true
	}
	if len(p.tcp) >= maxProxiedTCP {
		p.mu.Unlock()
		return false
	}
	ctx, end := p.beginLocked(p.tcp, id)
	p.mu.Unlock()

	syn := pkt.Clone() // An ICMP error quotes the SYN.
	// The forwarder serves only this one SYN. It runs the callback in a goroutine, which ends with ctx.
	// If the LAN host refuses, the client gets a reset. After any other failure of the dial, it gets "host unreachable".
	taken := tcp.NewForwarder(p.stack.stack, minReceiveBuffer, 1, func(r *tcp.ForwarderRequest) {
		defer end()
		host, err := p.connect(ctx, "tcp", id)
		if err != nil && !netcopy.IsRefused(err) {
			p.stack.rejectHost(syn)
		}
		syn.DecRef()
		if err != nil {
			r.Complete(netcopy.IsRefused(err)) // With true, Complete sends a reset.
			return
		}
		queue := new(waiter.Queue)
		ep, failed := r.CreateEndpoint(queue) // This completes the handshake with the client.
		r.Complete(failed != nil)
		if failed != nil {
			netcopy.Reset(host)
			return
		}
		const inbound = true
		netcopy.TCP(ctx, p.stack.newTCPConn(ep, queue, "tcp", remoteOf(id), inbound), host)
	}).HandlePacket(id, pkt)
	if !taken {
		syn.DecRef()
		end()
	}
	return taken
}

// handleDatagram starts to proxy a UDP flow, and reports whether it has consumed the datagram. The later datagrams go to
// the flow's endpoint. If the LAN host refuses the flow or cannot be dialled, the client gets an ICMP error.
func (p *lanProxy) handleDatagram(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	return udp.NewForwarder(p.stack.stack, func(r *udp.ForwarderRequest) bool {
		queue := new(waiter.Queue)
		ep, failed := r.CreateEndpoint(queue)
		if failed != nil { // another datagram of the flow came first
			return true
		}
		client := p.stack.newUDPConn(ep, queue, "udp", localOf(id), remoteOf(id))
		p.mu.Lock()
		if len(p.udp) >= maxProxiedUDP {
			p.evictOldestLocked()
		}
		ctx, end := p.beginLocked(p.udp, id)
		p.mu.Unlock()
		first := pkt.Clone() // An ICMP error quotes the first datagram.
		go func() {          // ends with ctx
			defer end()
			defer first.DecRef()
			host, err := p.connect(ctx, "udp", id)
			if err == nil {
				err = netcopy.UDP(ctx, client, host)
			} else {
				_ = client.Close()
			}
			if netcopy.IsRefused(err) {
				p.stack.rejectPort(first)
			} else if host == nil { // The dial has failed.
				p.stack.rejectHost(first)
			}
		}()
		return true
	}).HandlePacket(id, pkt)
}

// evictOldestLocked ends the UDP flow that started first.
func (p *lanProxy) evictOldestLocked() {
	var oldest stack.TransportEndpointID
	number := p.started
	for id, f := range p.udp {
		if f.number <= number {
			oldest, number = id, f.number
		}
	}
	p.udp[oldest].cancel()
	delete(p.udp, oldest)
}

func (p *lanProxy) connect(ctx context.Context, network string, id stack.TransportEndpointID) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, lanDialTimeout)
	defer cancel()
	return p.dial(ctx, network, localOf(id).String())
}

func localOf(id stack.TransportEndpointID) netip.AddrPort {
	return netip.AddrPortFrom(netipAddr(id.LocalAddress), id.LocalPort)
}

func remoteOf(id stack.TransportEndpointID) netip.AddrPort {
	return netip.AddrPortFrom(netipAddr(id.RemoteAddress), id.RemotePort)
}
