package netstack

import (
	"encoding/binary"
	"maps"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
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

	mu         sync.Mutex              // guards the rest
	young, old map[flow]*policy.Filter // what admitted an inbound UDP flow; nil for an outbound one
	turned     time.Time
}

type flow struct{ far, near netip.AddrPort }

// SetFilter sets the ACL for inbound connections, also for those that are established.
func (s *Stack) SetFilter(f policy.Filter) {
	if f.Denies() {
		s.acl.filter.Store(&f)
	} else {
		s.acl.filter.Store(nil)
	}
	var denied *map[flow]bool
	if f.EndsConnections() {
		accepted := s.accepted()
		maps.DeleteFunc(accepted, func(c flow, _ bool) bool {
			return f.Match(policy.Flow{From: c.far.Addr(), To: c.near.Addr(), Protocol: policy.TCP, Port: c.near.Port()}).Allow
		})
		denied = &accepted
	}
	s.acl.denied.Store(denied)
}

// accepted returns the inbound TCP connections.
func (s *Stack) accepted() map[flow]bool {
	unmapped := func(a net.Addr) netip.AddrPort {
		at := a.(*net.TCPAddr).AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	found := make(map[flow]bool)
	for _, c := range s.conns {
		if c.inbound {
			found[flow{unmapped(c.remote), unmapped(c.local)}] = true
		}
	}
	return found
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

// sent tracks an outgoing UDP flow, so that its replies are admitted.
func (g *acl) sent(b []byte) {
	if g.filter.Load() == nil {
		return
	}
	if c, transport, later := dissect(b); c.Protocol == policy.UDP && !later && len(transport) >= header.UDPMinimumSize {
		near, far := ends(c, transport)
		g.track(flow{far, near}, nil, c)
	}
}

// track reports whether a UDP packet belongs to a tracked flow or may start one, and then tracks it. filter is nil for
// an outgoing packet. An inbound flow meets each new filter once.
func (g *acl) track(f flow, filter *policy.Filter, packet policy.Flow) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if age := time.Since(g.turned); age > flowTime || len(g.young) >= maxFlows {
		if g.young, g.old, g.turned = make(map[flow]*policy.Filter), g.young, time.Now(); age > 2*flowTime {
			g.old = nil
		}
	}
	by, tracked := g.young[f]
	if !tracked {
		by, tracked = g.old[f]
	}
	if filter != nil && (!tracked || by != nil && by != filter && filter.EndsConnections()) {
		if by = filter; !filter.Match(packet).Allow {
			delete(g.young, f)
			delete(g.old, f)
			return false
		}
	}
	g.young[f] = by
	return true
}

// admits applies the ACL to a packet from a peer. It drops what it cannot parse.
func (g *acl) admits(b []byte) bool {
	f := g.filter.Load()
	if f == nil {
		return true
	}
	c, transport, later := dissect(b)
	if later || len(transport) < header.UDPMinimumSize {
		return later
	}
	far, near := ends(c, transport)
	c.Port = near.Port()
	switch c.Protocol {
	case policy.TCP:
		if denied := g.denied.Load(); denied != nil && (*denied)[flow{far, near}] {
			return false
		}
		const both = header.TCPFlagSyn | header.TCPFlagAck
		return len(transport) >= header.TCPMinimumSize && (header.TCP(transport).Flags()&both != header.TCPFlagSyn || f.Match(c).Allow)
	case policy.UDP:
		return g.track(flow{far, near}, f, c)
	case policy.ICMP, policy.ICMPv6:
		c.Protocol = policy.ICMP
		return transport[0] != byte(header.ICMPv4Echo) && transport[0] != byte(header.ICMPv6EchoRequest) || f.Match(c).Allow
	}
	return false
}
