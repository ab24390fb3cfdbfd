package replicate

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Contents() record.Contents
	Digest() []record.DigestEntry
	Directory() *record.Book
	Draw(n int, fits func(trust.GatewayID) bool) []trust.GatewayID
	Issuers() []*record.Record
	Metered(id trust.GatewayID) bool
	Newer(theirs []record.DigestEntry) (send []*record.Record, want []trust.GatewayID)
	Offer(raw []byte, from peers.Source) (*record.Record, error)
	OnDemand(id trust.GatewayID) bool
	OverlayAddr(id trust.GatewayID) (netip.Addr, bool)
	ReplacedBy(id trust.GatewayID) (*record.Record, bool)
	Size() int
	Summary() [32]byte
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	All() [][]byte
	Enforce(fresh [][]byte)
	Lost() bool
	Merge(raws [][]byte) error
	Restored()
	Store(raws [][]byte) (fresh [][]byte, err error)
	Summary() [32]byte
}

// Signers is the part of trustdb.SignerLists that this package uses.
type Signers interface {
	Digests() record.SignerDigests
}
