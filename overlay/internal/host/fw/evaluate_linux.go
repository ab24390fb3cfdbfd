package fw

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// This file interprets foreign rules for an imagined packet, of which only some properties are known. A traversal follows
// the packet through the chains, and a matcher runs the expressions of one rule on a model of the kernel's registers.
// A match on an unknown property gives unknownMatch. The traversal then continues with the next rule, and notes that
// the packet may have been accepted. The other files evaluate_*.go use the same matcher to answer other questions.

// packet has the known properties of the first packet of a connection. Without a port, it stands for a forwarded TCP
// connection. With udpPort and without ports, it is the first packet between the ports of two gateways.
type packet struct {
	family            byte       // NFPROTO_IPV4 or NFPROTO_IPV6
	in, out           string     // the incoming and the outgoing interface; "" if unknown
	inIndex, outIndex uint32     // 0 if unknown
	from, to          netip.Addr // not valid if unknown
	unmarked          bool       // the packet is known to have no mark
	udpPort           uint16     // the UDP destination port, and without ports also the source port; 0 if unknown
	tcpPort           uint16     // the TCP destination port; 0 if unknown

	// ports is set for a packet from the internet, whose source port is unknown. The evaluation narrows the range to the
	// destination ports that have the same result.
	ports      *portRange
	translated bool // DNAT has changed the destination
	forwarded  bool // the translated destination is not this host
}

// outcome is the verdict of a chain for a packet. With neither accept nor drop, the packet continues after the
// chain.
type outcome struct {
	accept, drop bool
	mayAccept    bool       // an earlier rule that cannot be evaluated may have accepted the packet
	why          string     // the rule or policy that drops the packet
	drops        []dropRule // the rules that may drop the packet
}

// dropRule is a rule that may drop the evaluated packet, depending on the packet's unknown properties.
type dropRule struct {
	rule        *nftables.Rule
	namesSender bool // the rule matches the incoming interface or the source address
}

// matchResult is the result of a match. The values are ordered, so that min combines the matches of a rule.
type matchResult int

const (
	noMatch matchResult = iota
	unknownMatch
	certainMatch
)

func matchIf(b bool) matchResult {
	if b {
		return certainMatch
	}
	return noMatch
}

// inverted swaps noMatch and certainMatch. unknownMatch stays unknown.
func (a matchResult) inverted() matchResult { return certainMatch - a }

// ruleLimit bounds the number of rules that are evaluated for one packet. A packet that reaches the limit counts as
// not dropped.
const ruleLimit = 1 << 20

// depthLimit is the kernel's NFT_JUMP_STACK_SIZE.
const depthLimit = 16

// evaluate returns the verdict of a base chain for a packet.
func (rs *ruleset) evaluate(base *nftables.Chain, p packet) outcome {
	w := &traversal{ruleset: rs, packet: p, rulesLeft: ruleLimit}
	o := w.chain(base, depthLimit)
	o.mayAccept = o.mayAccept || w.mayAccept
	o.drops = w.drops
	if !o.accept && !o.drop && base.Policy != nil && *base.Policy == nftables.ChainPolicyDrop {
		o.drop = true
		o.why = "its policy"
	}
	return o
}

// traversal is the state of one packet that traverses the rules.
type traversal struct {
	ruleset   *ruleset
	packet    packet
	rulesLeft int
	drops     []dropRule // the rules so far that may drop the packet
	mayAccept bool       // some rule may have accepted the packet
}

// newMatcher returns a matcher with empty registers, for one rule of the chain c.
func (w *traversal) newMatcher(c *nftables.Chain) *matcher {
	return &matcher{traversal: w, table: c.Table, regs: make(map[uint32]value)}
}

// chain evaluates the rules of c, without its policy. depth is how many levels of chains the traversal may still enter.
func (w *traversal) chain(c *nftables.Chain, depth int) outcome {
	for n, r := range w.ruleset.rulesOf(c) {
		w.rulesLeft--
		if w.rulesLeft < 0 || depth == 0 {
			w.mayAccept = true
			return outcome{accept: true}
		}
		m := w.newMatcher(c)
		matched := m.rule(r)
		v, ok := m.ruleVerdict(r)
		if !ok || matched == noMatch {
			continue
		}
		if v.Kind == expr.VerdictDrop {
			w.drops = append(w.drops, dropRule{r, m.named&sender != 0})
		}
		o, done := w.verdict(c, v, matched == certainMatch, depth)
		if o.drop && o.why == "" {
			o.why = fmt.Sprintf("rule %d of chain %s", n+1, c.Name)
		}
		if done {
			return o
		}
	}
	return outcome{}
}

// verdict applies the verdict of a rule in the chain c. certain says that the rule certainly matches. done is false if
// the packet continues with the next rule, which it always does after an uncertain match.
func (w *traversal) verdict(c *nftables.Chain, v expr.Verdict, certain bool, depth int) (o outcome, done bool) {
	switch v.Kind {
	case expr.VerdictAccept, expr.VerdictQueue, expr.VerdictStolen, expr.VerdictStop:
		w.mayAccept = w.mayAccept || !certain
		return outcome{accept: true}, certain
	case expr.VerdictDrop:
		return outcome{drop: true}, certain
	case expr.VerdictReturn:
		w.mayAccept = w.mayAccept || !certain // a drop that follows may not be reached
		return outcome{}, certain
	case expr.VerdictJump, expr.VerdictGoto:
		target := w.ruleset.chains[keyOf(c.Table, v.Chain)]
		if target == nil {
			return outcome{}, false
		}
		o := w.chain(target, depth-1)
		if !certain {
			w.mayAccept = w.mayAccept || o.accept
			return outcome{}, false
		}
		return o, o.accept || o.drop || v.Kind == expr.VerdictGoto
	}
	return outcome{}, false
}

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

// property is a set of the properties of a packet that a rule can name.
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
	if port := max(p.tcpPort, p.udpPort); port != 0 && loadsDestinationPort {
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

// lookup evaluates sets of single values or intervals, and maps of single values. In a verdict map it finds the
// verdict for the packet. If the key is unknown, any accept in the map may apply.
func (m *matcher) lookup(e *expr.Lookup) matchResult {
	v := m.take(e.SourceRegister)
	elements := m.traversal.ruleset.elementsOf(m.table, e.SetName)
	toVerdict := e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT
	if in := inIntervals(elements, v); in != unknownMatch && !e.IsDestRegSet {
		if e.Invert {
			return in.inverted()
		}
		m.named |= v.property
		return in
	}
	for _, el := range elements {
		isInterval := el.IntervalEnd || len(el.KeyEnd) > 0
		if !v.fitsKey(el) || isInterval {
			if toVerdict && hasAccept(elements) {
				m.traversal.mayAccept = true
			}
			if e.IsDestRegSet {
				delete(m.regs, e.DestRegister)
			}
			return unknownMatch
		}
		if bytes.Equal(el.Key, v.data) {
			if !e.Invert {
				m.named |= v.property
			}
			if verdict, ok := decodeVerdict(el.Val); toVerdict && ok {
				m.verdict = &verdict
			}
			return matchIf(!e.Invert)
		}
	}
	return matchIf(e.Invert)
}

// fitsKey reports whether v is known, and has the size of the element's key.
func (v value) fitsKey(el nftables.SetElement) bool {
	return len(v.data) > 0 && len(el.Key) == len(v.data)
}

// inIntervals looks a value up in a set of intervals, and returns unknownMatch for other sets. The kernel lists the
// first value of each interval, and the first value after the interval. So v is in the set if the highest key that is
// not above v begins an interval.
func inIntervals(elements []nftables.SetElement, v value) matchResult {
	below := nftables.SetElement{IntervalEnd: true} // the element with that key
	intervals := false
	for _, el := range elements {
		if !v.fitsKey(el) || len(el.KeyEnd) > 0 {
			return unknownMatch
		}
		intervals = intervals || el.IntervalEnd
		order := bytes.Compare(el.Key, below.Key)
		beginsAtSameKey := order == 0 && !el.IntervalEnd // an interval may begin where another ends
		closer := order > 0 || beginsAtSameKey
		if closer && bytes.Compare(el.Key, v.data) <= 0 {
			below = el
		}
	}
	if !intervals {
		return unknownMatch
	}
	return matchIf(!below.IntervalEnd)
}

// hasAccept reports whether any element of a verdict map may lead to an accept.
func hasAccept(elements []nftables.SetElement) bool {
	for _, el := range elements {
		if v, ok := decodeVerdict(el.Val); ok && v.Kind != expr.VerdictDrop && v.Kind != expr.VerdictReturn {
			return true // jumps may lead to an accept
		}
	}
	return false
}

// decodeVerdict decodes the verdict in a map element, which the library leaves as netlink attributes (a length and
// a type of 16 bits, data, padding to 4 bytes). NFTA_VERDICT_CODE has a big-endian number, and NFTA_VERDICT_CHAIN
// has a name that ends with a zero byte.
func decodeVerdict(b []byte) (v expr.Verdict, ok bool) {
	const header = 4
	for len(b) >= header {
		size := int(binary.NativeEndian.Uint16(b))
		if size < header || size > len(b) {
			return expr.Verdict{}, false
		}
		data := b[header:size]
		switch binary.NativeEndian.Uint16(b[2:]) &^ unix.NLA_F_NESTED {
		case unix.NFTA_VERDICT_CODE:
			if len(data) != 4 {
				return expr.Verdict{}, false
			}
			v.Kind = expr.VerdictKind(int32(binary.BigEndian.Uint32(data)))
			ok = true
		case unix.NFTA_VERDICT_CHAIN:
			v.Chain = string(bytes.TrimRight(data, "\x00"))
		}
		padded := (size + header - 1) &^ (header - 1)
		b = b[min(len(b), padded):]
	}
	return v, ok
}
