package trust

import (
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// MeshID is declared where programs can read its methods.
type MeshID = meshtypes.MeshID

// GatewayID is declared where programs can read its methods.
type GatewayID = meshtypes.GatewayID

// ParseGatewayID reads what GatewayID.String wrote.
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
