package stream

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"

	"github.com/quic-go/quic-go"
)

// connIDs generates connection IDs that a gateway recognises even after a restart: the second half of an ID is a MAC of
// the random first half. A gateway that lost its connections in a crash can then send stateless resets to its peers,
// while hosts that know no ID get no reply. Safe for concurrent use.
type connIDs struct{ key []byte }

const (
	connIDLen  = 8
	connIDHalf = connIDLen / 2

	// longestReset is the length of the stateless resets that quic-go sends (protocol.MinStatelessResetSize). Such a
	// reset has random bytes in place of a connection ID. quic-go answers only longer packets with a reset.
	longestReset = 42
)

func newConnIDs(identity ed25519.PrivateKey) *connIDs {
	return &connIDs{key: deriveKey(identity, "planetmesh/1/connection-id")}
}

// GenerateConnectionID implements quic.ConnectionIDGenerator.
func (c *connIDs) GenerateConnectionID() (quic.ConnectionID, error) {
	id := make([]byte, connIDLen)
	_, _ = rand.Read(id[:connIDHalf]) // never fails (crypto/rand)
	copy(id[connIDHalf:], c.mac(id[:connIDHalf]))
	return quic.ConnectionIDFromBytes(id), nil
}

// ConnectionIDLen implements quic.ConnectionIDGenerator.
func (*connIDs) ConnectionIDLen() int { return connIDLen }

// knows reports whether a packet with a short header is for a connection that this gateway has or had. It also reports
// true for a packet that is short enough to be a peer's stateless reset, which has no valid connection ID.
func (c *connIDs) knows(b []byte) bool {
	if len(b) <= longestReset {
		return true
	}
	id := b[1 : 1+connIDLen]
	return hmac.Equal(id[connIDHalf:], c.mac(id[:connIDHalf]))
}

// mac returns the second half of the connection ID that begins with half.
func (c *connIDs) mac(half []byte) []byte {
	mac := hmac.New(sha256.New, c.key)
	_, _ = mac.Write(half) // never fails
	return mac.Sum(nil)[:connIDLen-connIDHalf]
}

// resetKey returns the key for the tokens of stateless resets. The key is secret, and survives a restart (RFC 9000,
// section 10.3.2).
func resetKey(identity ed25519.PrivateKey) *quic.StatelessResetKey {
	return (*quic.StatelessResetKey)(deriveKey(identity, "planetmesh/1/stateless-reset"))
}

// deriveKey derives a key for one purpose from the identity key.
func deriveKey(identity ed25519.PrivateKey, purpose string) []byte {
	mac := hmac.New(sha256.New, identity.Seed())
	_, _ = mac.Write([]byte(purpose)) // never fails
	return mac.Sum(nil)
}
