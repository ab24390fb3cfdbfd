package stream

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"

	"github.com/quic-go/quic-go"
)

// connIDs makes the IDs of connections so that every start of a gateway knows those of all its starts:
// the second half is a code of the first. A gateway that lost its connections in a crash can then send
// stateless resets to its peers, while hosts that know no ID get no reply. Safe for concurrent use.
type connIDs struct{ key []byte }

const (
	connIDLen  = 8
	connIDHalf = connIDLen / 2

	// longestReset is the length of the resets that quic-go sends, whose ID is no ID,
	// and of the longest packets that it does not answer with one
	// (protocol.MinStatelessResetSize).
	longestReset = 42
)

func newConnIDs(identity ed25519.PrivateKey) *connIDs {
	return &connIDs{key: derived(identity, "planetmesh/1/connection-id")}
}

// GenerateConnectionID implements quic.ConnectionIDGenerator.
func (c *connIDs) GenerateConnectionID() (quic.ConnectionID, error) {
	id := make([]byte, connIDLen)
	_, _ = rand.Read(id[:connIDHalf]) // never fails (crypto/rand)
	copy(id[connIDHalf:], c.code(id[:connIDHalf]))
	return quic.ConnectionIDFromBytes(id), nil
}

// ConnectionIDLen implements quic.ConnectionIDGenerator.
func (*connIDs) ConnectionIDLen() int { return connIDLen }

// knows reports whether a packet with a short header is for a connection that this
// gateway has or had, or may be a reset.
func (c *connIDs) knows(b []byte) bool {
	if len(b) <= longestReset {
		return true
	}
	id := b[1 : 1+connIDLen]
	return hmac.Equal(id[connIDHalf:], c.code(id[:connIDHalf]))
}

func (c *connIDs) code(half []byte) []byte {
	mac := hmac.New(sha256.New, c.key)
	_, _ = mac.Write(half) // never fails
	return mac.Sum(nil)[:connIDLen-connIDHalf]
}

// resetKey is the key of the tokens in resets: the same in every start, and secret (RFC 9000, section
// 10.3.2).
func resetKey(identity ed25519.PrivateKey) *quic.StatelessResetKey {
	return (*quic.StatelessResetKey)(derived(identity, "planetmesh/1/stateless-reset"))
}

// derived is a key for one purpose that lasts as long as the identity.
func derived(identity ed25519.PrivateKey, purpose string) []byte {
	mac := hmac.New(sha256.New, identity.Seed())
	_, _ = mac.Write([]byte(purpose)) // never fails
	return mac.Sum(nil)
}
