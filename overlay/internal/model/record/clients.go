package record

import (
	"crypto/sha256"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Client is an address or a prefix of a client of the gateway's OpenVPN server.
type Client struct {
	Name   NameHash
	Prefix netip.Prefix
}

// NameHash stands for the common name of a certificate.
type NameHash [8]byte

// MaxClients limits Record.Clients, whose field then takes at most 1,600 bytes.
const MaxClients = 64

// HashName returns the NameHash of a common name. It ignores the case, and reads a space as "_", because a rule of
// the ACL can express neither.
func HashName(commonName string) NameHash {
	sum := sha256.Sum256([]byte(strings.ToLower(strings.ReplaceAll(commonName, " ", "_"))))
	return NameHash(sum[:])
}

func encodeClients(list []Client) (b []byte) {
	for _, c := range list {
		b = append(wire.AppendPrefix(b, c.Prefix), c.Name[:]...)
	}
	return b
}

// decodeClients returns nothing for a field that is malformed or exceeds the grants, like decodeAttached.
func decodeClients(b []byte, grants []trust.Grant) (out []Client) {
	for len(b) > 0 {
		p, rest, err := wire.CutPrefix(b)
		if err != nil || len(rest) < len(NameHash{}) || len(out) == MaxClients || !granted(grants, p) {
			return nil
		}
		out = append(out, Client{NameHash(rest), p})
		b = rest[len(NameHash{}):]
	}
	return out
}
