package natbox

import (
	"net/netip"
	"time"
)

// PacketOut translates an IPv4 packet from inside, in place. Only TCP, UDP, ICMP echo requests and ICMP errors pass.
// The first fragment of a fragmented packet must arrive before its other fragments.
func (b *Box) PacketOut(raw []byte, now time.Time) Verdict {
	p, ok := parse(raw)
	switch {
	case !ok:
		return Dropped
	case p.fragmentOffset() > 0:
		return b.translateFragment(p)
	case p.isICMPError():
		return b.icmpErrorOut(raw, p, now)
	}
	f, ok := p.flow()
	otherICMP := ok && f.Protocol == ICMP && p.body[0] != echoRequest
	// The NAT cannot translate such a packet, but the packet may be for the NAT itself.
	if !ok || otherICMP {
		if p.address(toAt) == b.public {
			return Own
		}
		return Dropped
	}
	to, v := b.Out(f, now)
	return b.applyVerdict(p, to, v)
}

// PacketIn translates an IPv4 packet from outside, in place. Only TCP, UDP, ICMP echo replies and ICMP errors pass.
// The first fragment of a fragmented packet must arrive before its other fragments.
func (b *Box) PacketIn(raw []byte, now time.Time) Verdict {
	p, ok := parse(raw)
	switch {
	case !ok || p.address(toAt) != b.public:
		return Dropped
	case p.fragmentOffset() > 0:
		return b.translateFragment(p)
	case p.isICMPError():
		return b.icmpErrorIn(p, now)
	}
	f, ok := p.flow()
	otherICMP := ok && f.Protocol == ICMP && p.body[0] != echoReply
	if !ok || otherICMP { // No mapping can match such a packet, as with a ping to the public address.
		return Own
	}
	to, v := b.In(f, now)
	return b.applyVerdict(p, to, v)
}

// applyVerdict rewrites a packet to the translated flow f if the verdict is Passed, and returns the verdict. If more
// fragments follow, it remembers the addresses and the verdict for them.
func (b *Box) applyVerdict(p packet, f Flow, v Verdict) Verdict {
	if p.moreFragments() {
		if len(b.fragments) >= maxFragments {
			clear(b.fragments)
		}
		b.fragments[p.fragmentKey()] = translation{f.From.Addr(), f.To.Addr(), v}
	}
	if v == Passed {
		p.setFlow(f)
	}
	return v
}

// maxFragments is the number of fragmented packets whose translation is remembered. Fewer are ever under way at once.
const maxFragments = 256

// fragmentKey identifies the fragments of one packet.
type fragmentKey struct {
	protocol Protocol
	from, to netip.Addr
	id       uint16
}

// translation is the new addresses and the verdict of a packet's first fragment.
type translation struct {
	from, to netip.Addr
	verdict  Verdict
}

// translateFragment gives a later fragment, which has no ports, the addresses and the verdict of the first fragment.
func (b *Box) translateFragment(p packet) Verdict {
	e, known := b.fragments[p.fragmentKey()]
	if !known {
		return Dropped
	}
	if !p.moreFragments() {
		delete(b.fragments, p.fragmentKey())
	}
	if e.verdict == Passed {
		p.setAddress(fromAt, e.from)
		p.setAddress(toAt, e.to)
	}
	return e.verdict
}

// icmpErrorIn translates an ICMP error about a packet that went out. Any router on the path may send such an error, so the
// filter does not check its source. The error changes no mapping (RFC 4787, REQ-12; RFC 5508, REQ-4 and REQ-6).
func (b *Box) icmpErrorIn(p packet, now time.Time) Verdict {
	embedded, f, ok := p.embedded()
	if !ok {
		return Dropped
	}
	m := b.table.byPublicPort(socket{f.Protocol, f.From.Port()}, now)
	if m == nil || f.From.Addr() != b.public {
		return Own
	}
	// The inside host must find its own packet in the error, so the embedded packet gets its original source back.
	f.From = m.inside
	embedded.setFlow(f)
	p.setAddress(toAt, m.inside.Addr())
	p.setICMPChecksum()
	return Passed
}

// icmpErrorOut translates an ICMP error from inside. The error is about a packet that came from outside (RFC 5508, REQ-5),
// or from another inside host by hairpinning (REQ-7).
func (b *Box) icmpErrorOut(raw []byte, p packet, now time.Time) Verdict {
	embedded, f, ok := p.embedded()
	if !ok {
		return Dropped
	}
	hairpin := p.address(toAt) == b.public
	m := b.table.find(Flow{f.Protocol, f.To, f.From}, now) // The embedded packet came in, so its reverse flow has the mapping.
	switch {
	case m == nil && hairpin:
		return Own
	case m == nil:
		return Dropped
	}
	// The sender must find its own packet in the error, so the embedded packet gets its public destination back.
	f.To = netip.AddrPortFrom(b.public, m.public.port)
	embedded.setFlow(f)
	p.setAddress(fromAt, b.public)
	p.setICMPChecksum()
	if hairpin {
		return b.PacketIn(raw, now)
	}
	return Passed
}
