package netstack

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/policy"
)

// A UDP flow is tracked for one to two flowTime after its last packet, the minimum for a NAT (RFC
// 4787, REQ-5), unless maxFlows newer ones evict it.
const (
	flowTime = 2 * time.Minute
	maxFlows = 16 << 10
)

// acl enforces the mesh's ACL in front of a Stack. TCP needs no state: only a SYN opens a connection.
type acl struct {
	filter atomic.Pointer[policy.Filter] // nil: allow all

	mu         sync.Mutex // guards the rest
	young, old map[flow]struct{}
	turned     time.Time
}

type flow struct{ far, near netip.AddrPort }

// SetFilter sets the ACL for inbound connections.
func (s *Stack) SetFilter(f policy.Filter) {
	if f.Denies() {
		s.acl.filter.Store(&f)
	} else {
		s.acl.filter.Store(nil)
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

// sent tracks an outgoing UDP flow, so that its replies are admitted.
func (g *acl) sent(b []byte) {
	if g.filter.Load() == nil {
		return
	}
	if c, transport, later := dissect(b); c.Protocol == policy.UDP && !later && len(transport) >= header.UDPMinimumSize {
		near, far := ends(c, transport)
		g.flows(flow{far, near}, func() bool { return true })
	}
}

// flows reports whether a flow is tracked or may start, and then tracks it.
func (g *acl) flows(f flow, may func() bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if age := time.Since(g.turned); age > flowTime || len(g.young) >= maxFlows {
		if g.young, g.old, g.turned = make(map[flow]struct{}), g.young, time.Now(); age > 2*flowTime {
			g.old = nil
		}
	}
	if _, ok := g.young[f]; ok {
		return true
	}
	if _, ok := g.old[f]; !ok && !may() {
		return false
	}
	g.young[f] = struct{}{}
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
		const both = header.TCPFlagSyn | header.TCPFlagAck
		return len(transport) >= header.TCPMinimumSize && (header.TCP(transport).Flags()&both != header.TCPFlagSyn || f.Match(c).Allow)
	case policy.UDP:
		return g.flows(flow{far, near}, func() bool { return f.Match(c).Allow })
	case policy.ICMP, policy.ICMPv6:
		c.Protocol = policy.ICMP
		return transport[0] != byte(header.ICMPv4Echo) && transport[0] != byte(header.ICMPv6EchoRequest) || f.Match(c).Allow
	}
	return false
}
