package membership

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	ca.Registry
	Draw(n int, fits func(trust.GatewayID) bool) []trust.GatewayID
	IsIssuer(r *record.Record) bool
	Offer(raw []byte, from peers.Source) (*record.Record, error)
	Resolve(name string) (out []trust.GatewayID, err error)
	Stored() [][]byte
	ValidAt(r *record.Record, now time.Time) bool
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	ca.Revocations
	Against(chain trust.Chain) [][]byte
	Enforce(fresh [][]byte)
	Flush() error
	Merge(raws [][]byte) error
	Store(raws [][]byte) (fresh [][]byte, err error)
}

// Signers is the part of trustdb.SignerLists that this package uses.
type Signers interface {
	ca.Signers
	Offer(raws [][]byte) (refusal error)
	Store(raw []byte) error
}
