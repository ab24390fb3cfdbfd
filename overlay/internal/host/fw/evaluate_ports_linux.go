package fw

import (
	"encoding/binary"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// portRange includes both of its ends.
type portRange struct{ low, high uint16 }

// splitAt shortens the range, so that all its ports compare with each of the constants as its first port does.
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
	ports := m.traversal.p.ports
	split := func(data []byte) {
		if len(data) == 2 {
			ports.splitAt(binary.BigEndian.Uint16(data))
		}
	}
	switch e := e.(type) {
	case *expr.Bitwise:
		if e.Len == 2 { // the ports that match a mask need not be a range
			delete(m.regs, e.SourceRegister)
		}
	case *expr.Cmp:
		split(e.Data)
	case *expr.Range:
		split(e.FromData)
		split(e.ToData)
	case *expr.Lookup:
		for _, element := range m.traversal.rs.elementsOf(m.table, e.SetName) {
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
