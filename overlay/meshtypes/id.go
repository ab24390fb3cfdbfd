package meshtypes

import (
	"bytes"
	"encoding/hex"
)

// GatewayID identifies a gateway within its mesh: a hash of its identity key. The zero value names no gateway.
type GatewayID [16]byte

// String returns the ID as 32 lower-case hex digits, the name memberlist knows.
func (id GatewayID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first ten hex digits: enough for a person to compare.
func (id GatewayID) Short() string { return id.String()[:10] }

// IsZero reports whether id names no gateway.
func (id GatewayID) IsZero() bool { return id == GatewayID{} }

// Compare orders IDs by their bytes.
func (id GatewayID) Compare(other GatewayID) int { return bytes.Compare(id[:], other[:]) }

// MeshID identifies a mesh: the hash of its genesis, the data with which the mesh was created. The zero value names no mesh.
type MeshID [32]byte

// String returns the ID as 64 lower-case hex digits.
func (id MeshID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first ten hex digits: enough for a person to compare.
func (id MeshID) Short() string { return id.String()[:10] }
