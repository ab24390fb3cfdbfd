package wire

import (
	"crypto/ed25519"
	"encoding/binary"
)

// Size returns how many bytes the object of type t has that begins with head,
// of which the header is needed. It reports false if none can begin so.
func Size(t Type, head []byte) (int, bool) {
	if len(head) < headerLen || Type(head[0]) != t || head[1] != Version {
		return 0, false
	}
	k := kinds[t]
	total := headerLen + uint64(binary.BigEndian.Uint32(head[2:])) + uint64(k.signatures)*ed25519.SignatureSize
	return int(total), total <= uint64(k.limit)
}
