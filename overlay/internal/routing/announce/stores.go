package announce

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	All() []*record.Record
	Directory() *record.Book
	PutOwn(raw []byte) (*record.Record, error)
	Stored() [][]byte
	Supersedes(r, other *record.Record) bool
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	Lost() bool
	Revoked(chain trust.Chain) bool
}

// Signers is the part of trustdb.SignerLists that this package uses.
type Signers interface {
	Digests() record.SignerDigests
}

// PeerKeys is the part of trustdb.PeerKeys that this package uses.
type PeerKeys interface {
	List() record.PeerKeys
}

// Policies is the part of policydb.Store that this package uses.
type Policies interface {
	Advertised() (stamp trust.PolicyStamp, allowsOutbound bool)
	Enforces(stamp trust.PolicyStamp) bool
	LocalCapabilities() record.Capabilities
}
