// Package meshdb opens the stores of what the members have signed, and passes the events between them. There are three
// layers, and each calls only those before it: package trustdb has the revocations and signer lists, peers.Registry has the
// records, and package policydb has the ACL.
//
// # Lock order
//
// A goroutine takes these locks only from left to right:
//
//	policydb.Store.mu or peers.Registry.expiredMu, then the lock of a record.Book, then the lock of a trust.Revocations
//	policydb.Store.mu or trustdb.SignerLists.mu, then trustdb.Pins.mu
//	trustdb.SignerLists.mu or trustdb.Revocations.saveMu, then the lock of a trust.Revocations
//
// The locks of state.Identity and telemetry.Reporter come last. The current signer lists and the current ACL are immutable
// values behind atomic pointers, so they can be read under any lock. No store holds a lock while it calls a listener.
//
// # Revocations and records
//
// No lock spans both. A revocation first takes effect, then is written, and only then are the records searched for revoked
// gateways. peers.Table.Set asks for revocations again after a record was accepted, and so does every query for members.
//
// # Stored state
//
// Most damaged files do not stop the gateway: state.Identity.Tolerate notes the damage, and loading goes on without the
// file. If peers can supply the content again, Identity.Awaits is true for the file until Identity.Restored is called.
package meshdb

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/trustdb"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Listener receives the changes of a DB. peers.RegistryListener and trustdb.Listener describe the methods.
type Listener interface {
	RecordAccepted(*record.Record, peers.Source)
	LeafAccepted(*record.Record)
	OwnRecordSeen(*record.Record)
	GatewayRemoved(trust.GatewayID)
	RevocationsAdded([][]byte)
	SignersChanged()
}

// DB has the stores of one gateway. A component gets only the stores that it needs.
type DB struct {
	Revocations *trustdb.Revocations
	Signers     *trustdb.SignerLists
	Pins        *trustdb.Pins
	PeerKeys    *trustdb.PeerKeys
	Registry    *peers.Registry
	Policies    *policydb.Store
}

// Open reads what the last run has stored, and does not call the listener. The stored records take effect only with
// peers.Registry.Restore. memo is nil outside simulations.
func Open(self *state.Identity, report *telemetry.Reporter, memo *record.Memo, l Listener) (_ *DB, err error) {
	db := new(DB)
	e := events{Listener: l, self: self, db: db}
	db.Revocations, db.Signers, db.Pins, err = trustdb.Open(self, report, e)
	if err != nil {
		return nil, err
	}
	db.Registry, err = peers.OpenRegistry(peers.RegistryConfig{
		Self: self, Report: report, Revocations: db.Revocations, Pins: db.Pins, Listener: e, Memo: memo,
	})
	if err != nil {
		return nil, err
	}
	db.Policies, err = policydb.Open(policydb.Config{
		Self: self, Report: report, Records: db.Registry, Revocations: db.Revocations, Signers: db.Signers, Pins: db.Pins,
	})
	if err != nil {
		return nil, err
	}
	db.PeerKeys, err = trustdb.OpenPeerKeys(self, db.Registry.LastOwn)
	if err != nil {
		return nil, err
	}
	return db, nil
}

// events handles the events of a store that concern another store, before the Listener hears of them.
type events struct {
	Listener
	self *state.Identity
	db   *DB
}

func (e events) CertificatesRevoked(isRevoked func(trust.Chain) bool) {
	e.db.Registry.RemoveRevoked(isRevoked)
}

// OwnRecordSeen restores what an earlier run of this gateway knew, and this run has lost.
func (e events) OwnRecordSeen(r *record.Record) {
	e.db.Policies.NoteOwnRecord(r)
	e.db.PeerKeys.Merge(r.PeerKeys)
	e.Listener.OwnRecordSeen(r)
}

// EarlierRecordSeen does the same for a record that a peer has returned. A stamp in the future is ignored, because a replay
// of the record could otherwise mark the ACL as lost again after an operator has set a new ACL.
func (e events) EarlierRecordSeen(r *record.Record) {
	if !r.Policy.Time().After(e.self.Now()) {
		e.db.Policies.NoteOwnRecord(r)
	}
	e.db.PeerKeys.Merge(r.PeerKeys)
}
