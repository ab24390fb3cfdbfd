package trust

import (
	"bytes"
	"encoding/hex"
	"fmt"
)

// MeshID names a mesh: the hash of its genesis (docs/dev/protocol.md, section 2).
// The zero value names no mesh. Comparable; safe for concurrent use.
type MeshID [32]byte

// String returns the ID as 64 lower-case hex digits.
func (id MeshID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first ten hex digits: enough for a person to compare.
func (id MeshID) Short() string { return id.String()[:10] }

// GatewayID names a gateway within its mesh: a hash of its identity key. The
// zero value names no gateway. Comparable; safe for concurrent use.
type GatewayID [16]byte

// String returns the ID as 32 lower-case hex digits, the name memberlist knows.
func (id GatewayID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first ten hex digits: enough for a person to compare.
func (id GatewayID) Short() string { return id.String()[:10] }

// IsZero reports whether id names no gateway.
func (id GatewayID) IsZero() bool { return id == GatewayID{} }

// Compare orders IDs by their bytes.
func (id GatewayID) Compare(other GatewayID) int { return bytes.Compare(id[:], other[:]) }

// ParseGatewayID reads what String wrote.
func ParseGatewayID(s string) (GatewayID, error) {
	var id GatewayID
	if len(s) != 2*len(id) {
		return id, fmt.Errorf("gateway id %q: want %d hex digits", s, 2*len(id))
	}
	for i := range id {
		high, low := hexDigit(s[2*i]), hexDigit(s[2*i+1])
		if high == notHex || low == notHex {
			return GatewayID{}, fmt.Errorf("gateway id %q: want lower-case hex digits", s)
		}
		id[i] = high<<4 | low
	}
	return id, nil
}

const notHex = 255

// hexDigit returns the value of a lower-case hex digit, and notHex for any other character.
func hexDigit(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	}
	return notHex
}

// BootID is drawn at random at every start of a gateway; peers recognise a
// restart by it. The zero value is never sent.
type BootID [16]byte

// IdentityKey is the Ed25519 public key that is a gateway's identity.
type IdentityKey [32]byte

// ExchangeKey is an X25519 public key: a link key or a WireGuard key.
type ExchangeKey [32]byte

// IDOf returns the gateway ID of an identity.
func IDOf(mesh MeshID, identity IdentityKey) GatewayID {
	h := hash("gateway-id", mesh[:], identity[:])
	return GatewayID(h[:16])
}
