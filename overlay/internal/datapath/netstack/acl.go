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

// A UDP flow is tracked for one to two flowTime after its last packet, the minimum for a NAT (RFC
// 4787, REQ-5), unless maxFlows newer ones evict it.
const (
	flowTime = 2 * time.Minute
	maxFlows = 16 << 10
)

// acl enforces the mesh's ACL in front of a Stack. TCP needs no state of its own: only a SYN opens a connection, and
// the stack knows which ones it has accepted.
type acl struct {
	filter atomic.Pointer[policy.Filter] // nil: allow all
	denied atomic.Pointer[map[flow]bool] // accepted TCP connections that the filter denies; nil: none

	mu         sync.Mutex // guards the rest
	young, old map[flow]udpFlow
	turned     time.Time
}

type flow struct{ far, near netip.AddrPort }

// first describes the first packet of the flow, if that was inbound.
func (f flow) first(p policy.Protocol) policy.Flow {
	return policy.Flow{From: f.far.Addr(), To: f.near.Addr(), Protocol: p, Port: f.near.Port()}
}

// udpFlow is the state of a UDP flow. Flows are tracked also without a filter, which must know who has opened them.
type udpFlow struct {
	inbound, denied bool
	checked         *policy.Filter // the last filter that an inbound flow has met
}

// SetFilter sets the ACL for inbound connections, also for those that are established.
func (s *Stack) SetFilter(f policy.Filter) {
	if f.Denies() {
		s.acl.filter.Store(&f)
	} else {
		s.acl.filter.Store(nil)
	}
	s.stopDenied()
}

// stopDenied applies the filter to the accepted TCP connections.
func (s *Stack) stopDenied() {
	s.mu.Lock()
	defer s.mu.Unlock()
	filter, before, denied := s.acl.filter.Load(), s.acl.denied.Load(), make(map[flow]bool)
	for _, c := range s.conns {
		if filter != nil && c.inbound {
			if f := c.flow(); filter.Stops(f.first(policy.TCP), before != nil && (*before)[f]) {
				denied[f] = true
			}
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

// checkAccepted applies the filter to a connection that may have waited in a listen queue since before that filter.
func (s *Stack) checkAccepted(c *tcpConn) {
	if filter := s.acl.filter.Load(); filter != nil && !filter.Match(c.flow().first(policy.TCP)).Allow {
		s.stopDenied()
	}
}

// dissect returns the flow of a packet and its transport header. Non-first fragments have none, and
// are useless without the first.
func dissect(b []byte) (c policy.Flow, transport []byte, later bool) {
	if ip := header.IPv4(b); ip.IsValid(len(b)) {
		c = policy.Flow{From: netip.AddrFrom4(ip.SourceAddress().As4()), To: netip.AddrFrom4(ip.DestinationAddress().As4()), Protocol: policy.Protocol(ip.Protocol())}
		return c, ip.Payload(), ip.FragmentOffset() != 0
	}
	ip := header.IPv6(b)
	if !ip.IsValid(len(b)) {
		return c, nil, false
	}
	c = policy.Flow{From: netip.AddrFrom16(ip.SourceAddress().As16()), To: netip.AddrFrom16(ip.DestinationAddress().As16()), Protocol: policy.Protocol(ip.NextHeader())}
	if piece := header.IPv6Fragment(ip.Payload()); c.Protocol == header.IPv6FragmentHeader && piece.IsValid() {
		c.Protocol = policy.Protocol(piece.NextHeader())
		return c, piece.Payload(), piece.FragmentOffset() != 0
	}
	return c, ip.Payload(), false
}

func ends(c policy.Flow, transport []byte) (from, to netip.AddrPort) {
	return netip.AddrPortFrom(c.From, binary.BigEndian.Uint16(transport)), netip.AddrPortFrom(c.To, binary.BigEndian.Uint16(transport[2:]))
}

// sends applies the ACL to a packet for a peer, and tracks UDP flows so that their replies are admitted.
func (g *acl) sends(b []byte) bool {
	c, transport, later := dissect(b)
	if later || len(transport) < header.UDPMinimumSize {
		return true
	}
	near, far := ends(c, transport)
	switch c.Protocol {
	case policy.TCP:
		return !g.stopped(flow{far, near})
	case policy.UDP:
		return g.track(flow{far, near}, false)
	}
	return true
}

// stopped reports whether the filter denies an accepted TCP connection.
func (g *acl) stopped(f flow) bool {
	denied := g.denied.Load()
	return denied != nil && (*denied)[f]
}

// track reports whether a UDP packet belongs to an allowed flow or may start one, and then tracks it. An inbound flow
// meets each new filter once. A denied flow stays tracked, or its next outgoing packet would start an outbound flow.
func (g *acl) track(f flow, inbound bool) bool {
	filter := g.filter.Load()
	g.mu.Lock()
	defer g.mu.Unlock()
	if age := time.Since(g.turned); age > flowTime || len(g.young) >= maxFlows {
		if g.young, g.old, g.turned = make(map[flow]udpFlow), g.young, time.Now(); age > 2*flowTime {
			g.old = nil
		}
	}
	state, tracked := g.young[f]
	if !tracked {
		state, tracked = g.old[f]
	}
	switch {
	case !tracked:
		if inbound && filter != nil && !filter.Admits(f.first(policy.UDP)) {
			return false
		}
		state.inbound = inbound
	case state.inbound && state.checked != filter:
		state.denied = filter != nil && filter.Stops(f.first(policy.UDP), state.denied)
	}
	state.checked = filter
	g.young[f] = state
	return !state.denied
}

// admits applies the ACL to a packet from a peer. With a filter it drops what it cannot parse.
func (g *acl) admits(c policy.Flow, transport []byte, later bool) bool {
	f := g.filter.Load()
	if later || len(transport) < header.UDPMinimumSize {
		return later || f == nil
	}
	far, near := ends(c, transport)
	if c.Protocol == policy.UDP {
		return g.track(flow{far, near}, true)
	}
	if f == nil {
		return true
	}
	c.Port = near.Port()
	switch c.Protocol {
	case policy.TCP:
		if g.stopped(flow{far, near}) {
			return false
		}
		const both = header.TCPFlagSyn | header.TCPFlagAck
		return len(transport) >= header.TCPMinimumSize && (header.TCP(transport).Flags()&both != header.TCPFlagSyn || f.Admits(c))
	case policy.ICMP, policy.ICMPv6:
		return transport[0] != byte(header.ICMPv4Echo) && transport[0] != byte(header.ICMPv6EchoRequest) || f.Admits(c)
	}
	return false
}
