package fw

import (
	"bytes"
	"encoding/binary"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// The matcher decides whether one foreign rule matches a packet of which only some properties are known.
// An nftables rule is a small program: "tcp dport 22" loads the port into a register, and then compares the register with
// a constant. The matcher runs that program on registers whose values may be unknown, so a match has three possible
// results: certainMatch, noMatch and unknownMatch.

// valueKind is the type of the value in a register.
type valueKind int

const (
	kindUnknown valueKind = iota
	kindExact             // data is the value
	kindIfname            // data is the value, padded to IFNAMSIZ
	kindCtState           // conntrack state of a new connection
	kindL4Proto           // the transport protocol of a packet without a known port: TCP or UDP
)

// value is the content of a register. The zero value is unknown.
type value struct {
	kind     valueKind
	data     []byte
	property property // the property of the packet that was loaded, if it is sender or egress
}

// property is a set of the properties of a packet that a rule can name. Callers use the set to tell a rule about a
// particular sender or outgoing interface from a general rule.
type property uint8

const (
	sender property = 1 << iota // the incoming interface or the source address
	egress                      // the outgoing interface
)

var metaProperties = map[expr.MetaKey]property{
	expr.MetaKeyIIFNAME: sender, expr.MetaKeyIIF: sender, expr.MetaKeyOIFNAME: egress, expr.MetaKeyOIF: egress,
}

// matcher evaluates one rule.
type matcher struct {
	traversal *traversal
	table     *nftables.Table
	regs      map[uint32]value // a register without an entry has an unknown value
	verdict   *expr.Verdict    // the verdict that a verdict map has given; nil if none has
	named     property         // the properties that the rule matches without a negation
}

// rule returns noMatch if any match fails, and certainMatch if all matches hold. Otherwise the rule depends on an
// unknown property of the packet, and the result is unknownMatch.
func (m *matcher) rule(r *nftables.Rule) matchResult {
	result := certainMatch
	for _, e := range r.Exprs {
		if m.traversal.packet.ports != nil {
			m.narrowPorts(e)
		}
		result = min(result, m.expression(e))
		if result == noMatch {
			return noMatch
		}
	}
	return result
}

// ruleVerdict returns the verdict of the rule r, after rule has evaluated r. It is verdictOf, but also knows the verdict
// from a verdict map.
func (m *matcher) ruleVerdict(r *nftables.Rule) (v expr.Verdict, ok bool) {
	if m.verdict != nil {
		return *m.verdict, true
	}
	return verdictOf(r)
}

// expression evaluates one expression. A load stores its value in a register, or clears the register if the value is
// unknown. Only a comparison, a lookup or another match can give a result other than certainMatch.
func (m *matcher) expression(e expr.Any) matchResult {
	switch e := e.(type) {
	case *expr.Meta:
		if !e.SourceRegister {
			v := m.meta(e.Key)
			v.property = metaProperties[e.Key]
			m.regs[e.Register] = v
		}
	case *expr.Ct:
		if !e.SourceRegister {
			m.regs[e.Register] = m.traversal.packet.ctValue(e.Key)
		}
	case *expr.Payload:
		if e.DestRegister != 0 {
			m.regs[e.DestRegister] = m.payload(e)
		}
	case *expr.Bitwise:
		m.regs[e.DestRegister] = m.regs[e.SourceRegister].masked(e.Mask, e.Xor)
	case *expr.Exthdr:
		delete(m.regs, e.DestRegister)
	case *expr.Fib:
		delete(m.regs, e.Register)
		p := m.traversal.packet
		fromInternetToHost := p.ports != nil && !p.forwarded
		if fromInternetToHost && e.ResultADDRTYPE && e.FlagDADDR { // "fib daddr type"
			m.regs[e.Register] = value{kind: kindExact, data: hostOrder(unix.RTN_LOCAL)}
		}
	case *expr.Hash:
		delete(m.regs, e.DestRegister)
	case *expr.Numgen:
		delete(m.regs, e.Register)
	case *expr.Cmp:
		v := m.take(e.Register)
		if e.Op == expr.CmpOpGte { // nft compiles a range to one load and two comparisons
			m.regs[e.Register] = v
		}
		result := v.compare(e.Op, e.Data)
		// The rule names a property only with "==". A rule for all senders but one is still a general rule.
		if result == certainMatch && e.Op == expr.CmpOpEq {
			m.named |= v.property
		}
		return result
	case *expr.Lookup:
		return m.lookup(e)
	case *expr.Match:
		return m.xtMatch(e)
	case *expr.Range:
		v := m.take(e.Register)
		inRange := min(v.compare(expr.CmpOpGte, e.FromData), v.compare(expr.CmpOpLte, e.ToData))
		if e.Op == expr.CmpOpNeq {
			return inRange.inverted()
		}
		return inRange
	case *expr.Limit, *expr.Quota, *expr.Connlimit, *expr.Dynset:
		return unknownMatch
	}
	return certainMatch // a statement, such as a counter or a verdict
}

// take returns the value of a register and clears the register. The library omits loads that it cannot decode, so a
// later comparison would otherwise use the stale value in place of the result of such a load.
func (m *matcher) take(register uint32) value {
	v := m.regs[register]
	delete(m.regs, register)
	return v
}

// meta returns the value that "meta key" loads for the packet.
func (m *matcher) meta(key expr.MetaKey) value {
	p := m.traversal.packet
	switch key {
	case expr.MetaKeyIIFNAME:
		return ifnameValue(p.in)
	case expr.MetaKeyOIFNAME:
		return ifnameValue(p.out)
	case expr.MetaKeyIIF:
		return indexValue(p.inIndex)
	case expr.MetaKeyOIF:
		return indexValue(p.outIndex)
	case expr.MetaKeyNFPROTO:
		return value{kind: kindExact, data: []byte{p.family}}
	case expr.MetaKeyL4PROTO:
		return p.protocol()
	case expr.MetaKeyMARK:
		if p.unmarked {
			return value{kind: kindExact, data: make([]byte, 4)}
		}
	}
	return value{}
}

func (p packet) protocol() value {
	switch {
	case p.udpPort != 0:
		return value{kind: kindExact, data: []byte{unix.IPPROTO_UDP}}
	case p.tcpPort != 0:
		return value{kind: kindExact, data: []byte{unix.IPPROTO_TCP}}
	}
	return value{kind: kindL4Proto}
}

func ifnameValue(name string) value {
	if name == "" {
		return value{}
	}
	data := make([]byte, unix.IFNAMSIZ)
	copy(data, name)
	return value{kind: kindIfname, data: data}
}

func indexValue(index uint32) value {
	if index == 0 {
		return value{}
	}
	return value{kind: kindExact, data: hostOrder(index)}
}

// ctStateNew is NF_CT_STATE_BIT(IP_CT_NEW) of nf_conntrack_common.h.
const ctStateNew = 8

// ctValue returns what "ct state" or "ct status" loads for the first packet of a connection. Other keys are unknown.
func (p packet) ctValue(key expr.CtKey) value {
	switch key {
	case expr.CtKeySTATE:
		return value{kind: kindCtState, data: hostOrder(ctStateNew)}
	case expr.CtKeySTATUS: // not answered yet
		if p.translated {
			return value{kind: kindExact, data: hostOrder(ctDestinationNAT)}
		}
		return value{kind: kindExact, data: make([]byte, 4)}
	}
	return value{}
}

// payload returns the value that an expression loads from the headers of the packet.
func (m *matcher) payload(e *expr.Payload) value {
	switch e.Base {
	case expr.PayloadBaseTransportHeader:
		return m.traversal.packet.transportField(e)
	case expr.PayloadBaseNetworkHeader:
		return m.traversal.packet.networkField(e)
	}
	return value{}
}

// transportField loads the known ports of the packet, or its TCP flags (RFC 768, and RFC 9293, section 3.1).
func (p packet) transportField(e *expr.Payload) value {
	bothPortsKnown := p.udpPort != 0 && p.ports == nil
	if bothPortsKnown && e.Offset+e.Len <= 4 {
		ports := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, p.udpPort), p.udpPort)
		return value{kind: kindExact, data: ports[e.Offset:][:e.Len]}
	}
	loadsDestinationPort := e.Offset == destinationPort && e.Len == 2
	if port := max(p.tcpPort, p.udpPort); port != 0 && loadsDestinationPort { // at most one of the two is set
		return value{kind: kindExact, data: binary.BigEndian.AppendUint16(nil, port)}
	}
	loadsTCPFlags := e.Offset == 13 && e.Len == 1
	if p.tcpPort != 0 && p.ports != nil && loadsTCPFlags {
		return value{kind: kindExact, data: []byte{tcpSYN}}
	}
	return value{}
}

// networkField loads the known addresses of the packet, or the protocol field: byte 9 of IPv4 (RFC 791) and byte 6 of
// IPv6 (RFC 8200). A rule may load only the leading bytes of an address.
func (p packet) networkField(e *expr.Payload) value {
	protocol := uint32(9)
	from := source.offset4
	to := destination.offset4
	if p.family == unix.NFPROTO_IPV6 {
		protocol = 6
		from = source.offset6
		to = destination.offset6
	}
	addr := netip.Addr{}
	loaded := property(0)
	switch e.Offset {
	case protocol:
		if e.Len == 1 {
			return p.protocol()
		}
	case from:
		addr = p.from
		loaded = sender
	case to:
		addr = p.to
	}
	if b := addr.AsSlice(); addr.IsValid() && int(e.Len) <= len(b) {
		return value{kind: kindExact, data: b[:e.Len], property: loaded}
	}
	return value{}
}

// masked returns (v & mask) ^ xor, as the expression "bitwise" does.
func (v value) masked(mask, xor []byte) value {
	known := v.kind == kindExact || v.kind == kindCtState
	if !known || len(mask) != len(v.data) || len(xor) != len(v.data) {
		return value{}
	}
	data := make([]byte, len(v.data))
	for i := range data {
		data[i] = v.data[i]&mask[i] ^ xor[i]
	}
	return value{kind: kindExact, data: data, property: v.property}
}

// compare evaluates "v op data". It knows == and != for all values, and >= and <= for ports.
func (v value) compare(op expr.CmpOp, data []byte) matchResult {
	isPort := v.kind == kindExact && len(v.data) == 2 && len(data) == 2
	if isPort && op == expr.CmpOpGte {
		return matchIf(bytes.Compare(v.data, data) >= 0)
	}
	if isPort && op == expr.CmpOpLte {
		return matchIf(bytes.Compare(v.data, data) <= 0)
	}
	if op != expr.CmpOpEq && op != expr.CmpOpNeq {
		return unknownMatch
	}
	equal := v.equals(data)
	if op == expr.CmpOpNeq {
		return equal.inverted()
	}
	return equal
}

func (v value) equals(data []byte) matchResult {
	switch v.kind {
	case kindIfname: // shorter data is a name with a wildcard
		return matchIf(len(data) <= len(v.data) && bytes.HasPrefix(v.data, data))
	case kindExact, kindCtState:
		if len(data) != len(v.data) {
			return unknownMatch
		}
		return matchIf(bytes.Equal(v.data, data))
	case kindL4Proto:
		// A rule for another protocol does not match. A rule for TCP or UDP alone is about particular packets, and may match.
		if len(data) == 1 && data[0] != unix.IPPROTO_TCP && data[0] != unix.IPPROTO_UDP {
			return noMatch
		}
	}
	return unknownMatch
}
