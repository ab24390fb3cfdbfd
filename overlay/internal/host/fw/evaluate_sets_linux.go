package fw

import (
	"bytes"
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// lookup evaluates the lookup of a register in a set or map of a foreign rule, such as "tcp dport { 22, 80 }" or
// "iifname vmap { ... }". It knows sets of single values or of intervals, and maps of single values.
//
// If a verdict map has the key, lookup stores the verdict in m.verdict. If the key is unknown, the result is
// unknownMatch, and any accept in the map may apply.
func (m *matcher) lookup(e *expr.Lookup) matchResult {
	v := m.take(e.SourceRegister)
	elements := m.traversal.ruleset.elementsOf(m.table, e.SetName)
	toVerdict := e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT
	// A set of intervals decides here.
	if in := inIntervals(elements, v); in != unknownMatch && !e.IsDestRegSet {
		if e.Invert {
			return in.inverted()
		}
		m.named |= v.property
		return in
	}
	// What remains is a search for the exact key. An unknown key, or a map of intervals, makes the result unknown.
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
	return matchIf(e.Invert) // the key is not in the set, so only a negated lookup matches
}

// fitsKey reports whether v is known, and has the size of the element's key.
func (v value) fitsKey(el nftables.SetElement) bool {
	return len(v.data) > 0 && len(el.Key) == len(v.data)
}

// inIntervals looks a value up in a set of intervals, and returns unknownMatch for other sets. The kernel lists the
// first value of each interval, and the first value after the interval. So v is in the set if the highest key that is
// not above v begins an interval.
func inIntervals(elements []nftables.SetElement, v value) matchResult {
	below := nftables.SetElement{IntervalEnd: true} // the element with the highest key so far that is not above v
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
