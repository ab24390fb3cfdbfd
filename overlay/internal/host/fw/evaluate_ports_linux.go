package fw

import (
	"encoding/binary"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// NAT reflection needs the result of the foreign rules for all 65,535 ports. Instead of evaluating each port, it evaluates
// the first port of a range, and shortens the range at every constant with which a rule may compare the port. The result
// then holds for all ports that remain in the range.

// portRange includes both of its ends.
type portRange struct{ low, high uint16 }

// splitAt lowers r.high until no constant separates the ports of the range: each constant is then below all these ports,
// above all of them, or equal to the only port.
func (r *portRange) splitAt(constants ...uint16) {
	for _, c := range constants {
		switch {
		case c == r.low:
			r.high = c
		case c > r.low:
			r.high = min(r.high, c-1)
		}
	}
}

// narrowPorts splits packet.ports at the 16-bit constants of an expression that is about to be evaluated.
func (m *matcher) narrowPorts(e expr.Any) {
	ports := m.traversal.packet.ports
	split := func(data []byte) {
		if len(data) == 2 {
			ports.splitAt(binary.BigEndian.Uint16(data))
		}
	}
	switch e := e.(type) {
	case *expr.Bitwise:
		if e.Len == 2 { // the ports that match a mask need not be a range, so the masked value becomes unknown
			delete(m.regs, e.SourceRegister)
		}
	case *expr.Cmp:
		split(e.Data)
	case *expr.Range:
		split(e.FromData)
		split(e.ToData)
	case *expr.Lookup:
		for _, element := range m.traversal.ruleset.elementsOf(m.table, e.SetName) {
			split(element.Key)
		}
	case *expr.Match:
		for _, listed := range multiportRanges(e) {
			ports.splitAt(listed[:]...)
		}
		switch info := e.Info.(type) {
		case *xt.Tcp:
			ports.splitAt(info.DstPorts[:]...)
		case *xt.Udp:
			ports.splitAt(info.DstPorts[:]...)
		}
	}
}
