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

// A flow of UDP is remembered for one or two of these times after its last packet, as long as a
// NAT must (RFC 4787, REQ-5), unless so many others come.
const (
	flowTime = 2 * time.Minute
	maxFlows = 16 << 10
)

// gate enforces a policy before a Stack. TCP needs no memory: without a SYN nothing begins.
type gate struct {
	filter atomic.Pointer[policy.Filter] // nil: open

	mu         sync.Mutex // guards the rest
	young, old map[flow]struct{}
	turned     time.Time
}

type flow struct{ far, near netip.AddrPort }

// SetFilter says who may begin to talk to the stack.
func (s *Stack) SetFilter(f policy.Filter) {
	if f.Denies() {
		s.gate.filter.Store(&f)
	} else {
		s.gate.filter.Store(nil)
	}
}

// dissect returns what a packet is, and its transport header. Later fragments have none, and
// come to nothing without the first.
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

// sent lets the answers to a packet in.
func (g *gate) sent(b []byte) {
	if g.filter.Load() == nil {
		return
	}
	if c, transport, later := dissect(b); c.Protocol == policy.UDP && !later && len(transport) >= header.UDPMinimumSize {
		near, far := ends(c, transport)
		g.flows(flow{far, near}, func() bool { return true })
	}
}

// flows reports whether a flow is known or may begin, and keeps it then.
func (g *gate) flows(f flow, may func() bool) bool {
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

// admits judges a packet from a peer. What it cannot see through stays out.
func (g *gate) admits(b []byte) bool {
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
		return len(transport) >= header.TCPMinimumSize && (header.TCP(transport).Flags()&both != header.TCPFlagSyn || f.Judge(c).Allow)
	case policy.UDP:
		return g.flows(flow{far, near}, func() bool { return f.Judge(c).Allow })
	case policy.ICMP, policy.ICMPv6:
		c.Protocol = policy.ICMP
		return transport[0] != byte(header.ICMPv4Echo) && transport[0] != byte(header.ICMPv6EchoRequest) || f.Judge(c).Allow
	}
	return false
}
