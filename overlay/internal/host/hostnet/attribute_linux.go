package hostnet

import (
	"encoding/binary"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// attribute returns the content of the first netlink attribute of a kind, nil if
// there is none.
func attribute(b []byte, kind uint16) []byte {
	for len(b) >= unix.SizeofNlAttr {
		size := int(binary.NativeEndian.Uint16(b))
		if size < unix.SizeofNlAttr || size > len(b) {
			return nil
		}
		if binary.NativeEndian.Uint16(b[2:])&nl.NLA_TYPE_MASK == kind {
			return b[unix.SizeofNlAttr:size]
		}
		// The next attribute begins at the size rounded up to a multiple of four bytes.
		b = b[min(len(b), (size+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1)):]
	}
	return nil
}

// wrapAttr is the inverse of attribute: it adds the header and the padding to the content. Empty content yields nil.
func wrapAttr(kind uint16, content []byte) []byte {
	if len(content) == 0 {
		return nil
	}
	if kind == nl.CTA_TUPLE_ORIG {
		kind |= unix.NLA_F_NESTED
	}
	b := binary.NativeEndian.AppendUint16(nil, uint16(unix.SizeofNlAttr+len(content)))
	b = append(binary.NativeEndian.AppendUint16(b, kind), content...)
	for len(b)%unix.NLA_ALIGNTO != 0 {
		b = append(b, 0)
	}
	return b
}

// leaf encodes a netlink attribute, with its header and padding.
func leaf(kind uint16, content []byte) []byte { return nl.NewRtAttr(int(kind), content).Serialize() }

// nested encodes a netlink attribute that contains other attributes.
func nested(kind uint16, attributes ...[]byte) []byte {
	return leaf(kind|unix.NLA_F_NESTED, slices.Concat(attributes...))
}

// bigEndian reads a number of up to four bytes. A missing attribute yields 0.
func bigEndian(b []byte) (n uint32) {
	for _, octet := range b {
		n = n<<8 | uint32(octet)
	}
	return n
}
