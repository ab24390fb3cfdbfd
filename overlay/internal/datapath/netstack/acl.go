package netstack

import (
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// A UDP flow is tracked for between flowTime and twice flowTime after its last packet, unless maxFlows newer flows
// evict it. flowTime is the minimum for a NAT (RFC 4787, REQ-5).
const (
	flowTime = 2 * time.Minute
	maxFlows = 16 << 10
)

// acl is the stateful firewall of a Stack. It enforces a policy.Filter, which is the mesh's ACL as it applies to this
// gateway. The method sends checks the packets for peers, and admits checks the packets from peers.
//
// The rules judge only the first packet of a connection, which a policy.Flow describes. The inbound rules apply if the
// peer opens the connection, and the outbound rules apply if this side opens it. The later packets pass in both
// directions. After a change of the filter, the first packet of each established connection is judged again.
//
// TCP needs no connection tracking: only a SYN opens a connection, and the stack knows which connections it has
// accepted. UDP flows are tracked in two generations, which expire without a timer for each flow.
type acl struct {
	filter atomic.Pointer[policy.Filter] // nil: allow all
	denied atomic.Pointer[map[flow]bool] // established TCP connections that the filter denies; nil: none

	mu         sync.Mutex       // guards the rest
	young, old map[flow]udpFlow // the flows with a packet since the last rotation, and in the period before
	rotated    time.Time        // when young last became old
}

// flow identifies a TCP connection or a UDP flow, in both directions.
type flow struct{ remote, local netip.AddrPort }

// opening returns the first packet of the flow, and the part of a filter that applies to that packet. inbound says
// that the peer has opened the flow.
func (f flow) opening(p policy.Protocol, inbound bool, filter *policy.Filter) (policy.Flow, policy.Filter) {
	if inbound {
		return policy.Flow{From: f.remote.Addr(), To: f.local.Addr(), Protocol: p, Port: f.local.Port()}, *filter
	}
	return policy.Flow{From: f.local.Addr(), To: f.remote.Addr(), Protocol: p, Port: f.remote.Port()}, filter.Outbound()
}

// hasRules reports whether a filter, which may be nil, has rules for the connections of one direction.
func hasRules(filter *policy.Filter, inbound bool) bool {
	return filter != nil && (inbound || len(filter.OutboundRules) > 0)
}

// udpFlow is the state of a UDP flow. Flows are tracked also without a filter, because a later filter must know which
// side has opened them.
type udpFlow struct {
	inbound  bool           // the peer has opened the flow
	denied   bool           // the filter in checked denies the flow
	received bool           // the peer has sent a packet
	checked  *policy.Filter // the filter at the flow's last packet
}

// SetFilter sets the ACL, also for the connections that are established.
func (s *Stack) SetFilter(f policy.Filter) {
	if f.Denies() { // A filter that can deny nothing is stored as nil, which spares the packets its evaluation.
		s.acl.filter.Store(&f)
	} else {
		s.acl.filter.Store(nil)
	}
	s.stopDenied()
}

// stopDenied applies the filter to the established TCP connections, and records the denied connections in acl.denied.
// Their packets are then dropped in both directions.
func (s *Stack) stopDenied() {
	s.mu.Lock()
	defer s.mu.Unlock()
	filter := s.acl.filter.Load()
	deniedBefore := s.acl.denied.Load()
	denied := make(map[flow]bool)
	for _, c := range s.conns {
		if !hasRules(filter, c.inbound) {
			continue
		}
		f := c.flow()
		first, rules := f.opening(policy.TCP, c.inbound, filter)
		// A rule for new connections only (policy.Rule.NewOnly) stops no connection, but keeps a stopped connection stopped.
		wasDenied := deniedBefore != nil && (*deniedBefore)[f]
		if rules.Stops(first, wasDenied) {
			denied[f] = true
		}
	}
	if len(denied) == 0 {
		s.acl.denied.Store(nil)
	} else {
		s.acl.denied.Store(&denied)
	}
}

func (c *tcpConn) flow() flow {
	unmapped := func(a net.Addr) netip.AddrPort {
		at := a.(*net.TCPAddr).AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	return flow{unmapped(c.remote), unmapped(c.local)}
}

// checkEstablished applies the filter to a connection that was just established. The filter may have changed since the
// SYN passed, and SetFilter did not know the connection then.
func (s *Stack) checkEstablished(c *tcpConn) {
	if filter := s.acl.filter.Load(); hasRules(filter, c.inbound) {
		if first, rules := c.flow().opening(policy.TCP, c.inbound, filter); !rules.Match(first).Allow {
			s.stopDenied()
		}
	}
}

// dissect returns the addresses and the protocol of an IP packet, and the payload from the transport header on. For an
// invalid packet, all results are zero. laterFragment says that the packet is a fragment other than the first. Such a
// fragment has no transport header, and is useless without the first fragment.
func dissect(b []byte) (c policy.Flow, transport []byte, laterFragment bool) {
	if ip := header.IPv4(b); ip.IsValid(len(b)) {
		c = policy.Flow{
			From:     netip.AddrFrom4(ip.SourceAddress().As4()),
			To:       netip.AddrFrom4(ip.DestinationAddress().As4()),
			Protocol: policy.Protocol(ip.Protocol()),
		}
		return c, ip.Payload(), ip.FragmentOffset() != 0
	}
	ip := header.IPv6(b)
	if !ip.IsValid(len(b)) {
		return c, nil, false
	}
	c = policy.Flow{
		From:     netip.AddrFrom16(ip.SourceAddress().As16()),
		To:       netip.AddrFrom16(ip.DestinationAddress().As16()),
		Protocol: policy.Protocol(ip.NextHeader()),
	}
	if fragment := header.IPv6Fragment(ip.Payload()); c.Protocol == header.IPv6FragmentHeader && fragment.IsValid() {
		c.Protocol = policy.Protocol(fragment.NextHeader())
		return c, fragment.Payload(), fragment.FragmentOffset() != 0
	}
	return c, ip.Payload(), false
}

// addrPortsOf returns the source and the destination of a packet. The ports are meaningful only for TCP and UDP.
func addrPortsOf(c policy.Flow, transport []byte) (from, to netip.AddrPort) {
	from = netip.AddrPortFrom(c.From, binary.BigEndian.Uint16(transport))
	to = netip.AddrPortFrom(c.To, binary.BigEndian.Uint16(transport[2:]))
	return from, to
}

// sends reports whether the ACL lets a packet leave for a peer. It tracks UDP flows, so that their replies
// are admitted.
func (g *acl) sends(b []byte) bool {
	c, transport, laterFragment := dissect(b)
	// A packet without a transport header opens no connection. 8 bytes are the shortest header of UDP, TCP and ICMP.
	if laterFragment || len(transport) < header.UDPMinimumSize {
		return true
	}
	local, remote := addrPortsOf(c, transport)
	switch {
	case c.Protocol == policy.UDP:
		return g.track(flow{remote, local}, false) // false: the packet is outbound
	case c.Protocol == policy.TCP && g.stopped(flow{remote, local}):
		return false
	}
	filter := g.filter.Load()
	if !hasRules(filter, false) || !opensFlow(c.Protocol, transport) { // There are no outbound rules, or nothing is opened.
		return true
	}
	if c.Protocol == policy.TCP {
		c.Port = remote.Port()
	}
	return filter.Outbound().Admits(c)
}

// opensFlow reports whether a packet of TCP, ICMP or ICMPv6 is a SYN or an echo request.
func opensFlow(p policy.Protocol, transport []byte) bool {
	if p == policy.TCP {
		const both = header.TCPFlagSyn | header.TCPFlagAck
		return len(transport) >= header.TCPMinimumSize && header.TCP(transport).Flags()&both == header.TCPFlagSyn
	}
	return transport[0] == byte(header.ICMPv4Echo) || transport[0] == byte(header.ICMPv6EchoRequest)
}

// stopped reports whether the filter denies an established TCP connection.
func (g *acl) stopped(f flow) bool {
	denied := g.denied.Load()
	return denied != nil && (*denied)[f]
}

// track reports whether a UDP packet belongs to an allowed flow or may start a flow, and then tracks the flow. inbound
// is the direction of this packet. Each new filter is applied once to a flow.
//
// A flow that becomes denied stays tracked. Otherwise, the next reply to a denied inbound flow would count as the start
// of an outbound flow.
func (g *acl) track(f flow, inbound bool) bool {
	filter := g.filter.Load()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.rotateLocked()
	state, tracked := g.young[f]
	if !tracked {
		state, tracked = g.old[f]
	}
	switch {
	case !tracked: // The packet opens the flow.
		if hasRules(filter, inbound) {
			if first, rules := f.opening(policy.UDP, inbound, filter); !rules.Admits(first) {
				return false
			}
		}
		state.inbound = inbound
	case !hasRules(filter, state.inbound): // No rule applies to flows in this direction.
		state.denied = false
	case state.checked != filter: // The filter has changed since the flow's last packet.
		first, rules := f.opening(policy.UDP, state.inbound, filter)
		if state.received || state.denied { // The flow is judged as an established connection.
			state.denied = rules.Stops(first, state.denied)
		} else if rule := rules.Match(first); !rule.Allow {
			// A flow without a reply is judged as a new connection: it may have begun before its peer had a WireGuard session.
			rules.Report(first, rule)
			state.denied = true
		}
	}
	state.received = state.received || inbound
	state.checked = filter
	g.young[f] = state
	return !state.denied
}

// rotateLocked starts a new generation of UDP flows if the young generation is too old or full.
func (g *acl) rotateLocked() {
	age := time.Since(g.rotated)
	if age <= flowTime && len(g.young) < maxFlows {
		return
	}
	g.old = g.young
	g.young = make(map[flow]udpFlow)
	g.rotated = time.Now()
	if age > 2*flowTime { // Both generations have expired.
		g.old = nil
	}
}

// admits reports whether the ACL admits a packet from a peer. The arguments are the results of dissect. With a
// filter, a packet that cannot be parsed is dropped.
func (g *acl) admits(c policy.Flow, transport []byte, laterFragment bool) bool {
	f := g.filter.Load()
	if laterFragment { // The first fragment decides, because the packet cannot be reassembled without that fragment.
		return true
	}
	if len(transport) < header.UDPMinimumSize {
		return f == nil
	}
	remote, local := addrPortsOf(c, transport)
	if c.Protocol == policy.UDP {
		return g.track(flow{remote, local}, true) // true: the packet is inbound
	}
	if f == nil {
		return true
	}
	c.Port = local.Port()
	// Only a SYN and an echo request need a rule that admits them.
	switch c.Protocol {
	case policy.TCP:
		if g.stopped(flow{remote, local}) {
			return false
		}
		return len(transport) >= header.TCPMinimumSize && (!opensFlow(c.Protocol, transport) || f.Admits(c))
	case policy.ICMP, policy.ICMPv6:
		return !opensFlow(c.Protocol, transport) || f.Admits(c)
	}
	return false // The stack serves no other protocol.
}
