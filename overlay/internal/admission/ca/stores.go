package ca

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	CheckReleases(concerned func(*record.Record) bool) error
	Directory() *record.Book
	Expired() []*record.Record
	Find(match func(*record.Record) bool) []*record.Record
	HomesFor(leaf trust.Chain) []*record.Record
	IsOwnIssuer(r *record.Record) bool
	Issuers() []*record.Record
	Members() []*record.Record
	Running(d *trust.Delegation) int
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	ExpiredUnder(d *trust.Delegation) []*trust.Revocation
	KeyRevoked(d *trust.Delegation) bool
	OrganisationRemoved(name string) bool
	Revoked(chain trust.Chain) bool
	RevokedUntil(d *trust.Delegation, kind trust.RevocationKind, target []byte, end time.Time) bool
	Under(d *trust.Delegation) []*trust.Revocation
}

// Signers is the part of trustdb.SignerLists that this package uses.
type Signers interface {
	Of(d *trust.Delegation) trust.SignerList
	Own() trust.SignerList
	Versions() [][]byte
}
