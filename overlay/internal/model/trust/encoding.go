package trust

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// hash returns the SHA-256 of parts under a label, which keeps the hashes for different purposes apart.
// It is H(label, parts…) of docs/dev/protocol.md.
func hash(label string, parts ...[]byte) [32]byte {
	h := sha256.New()
	_, _ = h.Write([]byte("planetmesh/1/" + label + "\x00")) // writing to a hash never fails
	for _, p := range parts {
		_, _ = h.Write(p)
	}
	return [32]byte(h.Sum(nil))
}

// Hash is H(label, parts…) of docs/dev/protocol.md, for packages that hash other
// things in the same way.
func Hash(label string, parts ...[]byte) [32]byte { return hash(label, parts...) }

// encode returns the object of type t that has the fields of w and a signature by each of keys.
// An object without signatures does not depend on mesh.
func encode(t wire.Type, mesh MeshID, w *wire.Writer, keys ...ed25519.PrivateKey) ([]byte, error) {
	body, err := w.Bytes()
	if err != nil {
		return nil, err
	}
	return wire.Encode(t, mesh, body, keys...)
}

// wrap names the object that an error is about.
func wrap(what string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

func concat(list [][]byte) []byte {
	var b []byte
	for _, item := range list {
		b = append(b, item...)
	}
	return b
}
