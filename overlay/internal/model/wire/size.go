package wire

import (
	"crypto/ed25519"
	"encoding/binary"
)

// Size returns the total size of an object of type t from its first bytes. head must contain at least the header.
// The bool is false if head is too short, has another type or version, or announces a size above the limit of t.
func Size(t Type, head []byte) (int, bool) {
	if len(head) < headerLen || Type(head[0]) != t || head[1] != Version {
		return 0, false
	}
	k := kinds[t]
	total := headerLen + uint64(binary.BigEndian.Uint32(head[2:])) + uint64(k.signatures)*ed25519.SignatureSize
	return int(total), total <= uint64(k.limit)
}
