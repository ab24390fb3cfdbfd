package netstack

import (
	"iter"
	"net/netip"
	"slices"
	"time"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/planetmesh/planetmesh/overlay/internal/host/tcpreset"
)

// When a peer restarts, dies or leaves the mesh, no FIN or reset arrives, and a TCP connection to that peer would hang
// until its timeout. The mesh knows of such events earlier, and calls Probe after a restart and Reset otherwise.

// Probes are repeated after pauses that double, because a peer that has just started may not have a WireGuard session
// or its routes yet.
const (
	firstProbePause = 50 * time.Millisecond
	lastProbePause  = 10 * time.Second
)

// connection is a TCP endpoint that has a remote address.
type connection struct {
	ep            *tcp.Endpoint
	local, remote netip.AddrPort
	conn          *tcpConn // nil while it is dialled or waits to be accepted
}

// connections iterates over gVisor's TCP endpoints, except for listeners. Unlike Stack.conns, it includes the
// connections that the program does not have yet.
func (s *Stack) connections() iter.Seq[connection] {
	return func(yield func(connection) bool) {
		for _, registered := range s.stack.RegisteredEndpoints() {
			ep, ok := registered.(*tcp.Endpoint)
			if !ok {
				continue
			}
			id := ep.Info().(*stack.TransportEndpointInfo).ID
			s.mu.Lock()
			c := connection{ep: ep, local: localOf(id), remote: remoteOf(id), conn: s.conns[ep]}
			s.mu.Unlock()
			if c.remote.IsValid() && !yield(c) {
				return
			}
		}
	}
}

// Remotes returns the remote address of each open TCP connection and connected UDP socket.
func (s *Stack) Remotes() (remotes []netip.Addr) {
	for _, registered := range s.stack.RegisteredEndpoints() {
		if ep, ok := registered.(*tcp.Endpoint); ok && ep.EndpointState() == tcp.StateTimeWait {
			continue
		}
		if ep, ok := registered.(tcpip.Endpoint); ok {
			if remote := netipAddr(ep.Info().(*stack.TransportEndpointInfo).ID.RemoteAddress); remote.IsValid() {
				remotes = append(remotes, remote)
			}
		}
	}
	return remotes
}

// Probe makes each connection to a host behind a restarted gateway send a segment. A host that has lost its connection
// answers with a reset. A host that has kept its connection, such as a host of a LAN, is not disturbed. behindGateway
// reports whether a remote address is reached through the restarted gateway.
func (s *Stack) Probe(behindGateway func(netip.Addr) bool) {
	var affected []connection
	for c := range s.connections() {
		if behindGateway(c.remote.Addr()) {
			affected = append(affected, c)
			if c.conn != nil {
				c.conn.peerLostState.Store(true) // A reset will then not mean that the peer has refused the data.
			}
		}
	}
	slices.SortFunc(affected, func(a, b connection) int { return byAge(a.conn, b.conn) }) // for a repeatable simulation
	s.probe(affected, firstProbePause)
}

// probe injects a SYN into each open connection, which makes gVisor send a challenge ACK (RFC 5961, section 4.2). gVisor
// has no call that sends an ACK, and no keep-alive while data is in flight. probe runs again after pause, until the
// pause has reached lastProbePause.
func (s *Stack) probe(list []connection, pause time.Duration) {
	if len(list) == 0 || isDone(s.closed) {
		return
	}
	var open []connection
	for _, c := range list {
		switch c.ep.EndpointState() {
		case tcp.StateEstablished, tcp.StateFinWait1, tcp.StateFinWait2, tcp.StateCloseWait, tcp.StateClosing, tcp.StateLastAck:
			syn := tcpreset.Segment(c.remote, c.local, header.TCPFlagSyn|header.TCPFlagAck, 0)
			s.inject(buffer.MakeWithData(syn), c.local.Addr().Is4(), true) // true: gVisor need not verify the checksum
			open = append(open, c)
		default: // The connection is not established yet, or has ended.
		}
	}
	if pause < lastProbePause {
		time.AfterFunc(pause, func() { s.probe(open, 2*pause) })
	}
}

// Reset ends the connections to hosts that are dead, or that have left the mesh.
// Their readers get what has arrived, and then ECONNRESET.
func (s *Stack) Reset(gone func(netip.Addr) bool) {
	s.reset(func(_, remote netip.Addr) bool { return gone(remote) })
}

// ResetWriters is Reset for the connections that have written data which the peer has not acknowledged.
func (s *Stack) ResetWriters(silent func(netip.Addr) bool) {
	for c := range s.connections() {
		if c.conn != nil && !c.conn.ended() && silent(c.remote.Addr()) && (c.conn.sending() || !c.conn.sendQueueBelow(1)) {
			c.reset()
		}
	}
}

// Outbound returns the remote address of each TCP connection that the program has dialled, and that has not ended.
func (s *Stack) Outbound() (remotes []netip.Addr) {
	for c := range s.connections() {
		if c.outbound() {
			remotes = append(remotes, c.remote.Addr())
		}
	}
	return remotes
}

// ResetOutbound is Reset for the connections that Outbound lists.
func (s *Stack) ResetOutbound(gone func(netip.Addr) bool) {
	for c := range s.connections() {
		if c.outbound() && gone(c.remote.Addr()) {
			c.reset()
		}
	}
}

// outbound reports whether the program has dialled the connection, and the connection has neither been reset nor ended.
func (c connection) outbound() bool {
	return c.conn != nil && !c.conn.inbound && !c.conn.broken.Load() && !c.conn.ended()
}

// reset resets the connections whose addresses match, except for those in TIME-WAIT.
func (s *Stack) reset(matches func(local, remote netip.Addr) bool) {
	for c := range s.connections() {
		if c.ep.EndpointState() != tcp.StateTimeWait && matches(c.local.Addr(), c.remote.Addr()) {
			c.reset()
		}
	}
}

// reset makes the connection fail. gVisor's Abort drops unread data. A connection that the program can still read is
// therefore only marked as broken, and is aborted when it is closed.
func (c connection) reset() {
	if c.conn != nil {
		c.conn.peerLostState.Store(true)
		c.conn.broken.Store(true)
		c.conn.socket.NotifyEvent(waiter.EventErr)
	}
	if c.conn == nil || c.conn.closedError() != nil {
		c.ep.Abort()
	}
}
