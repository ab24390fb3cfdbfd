// Package policydb holds the ACL that this gateway enforces: the signed policy of its organisation, and its local rules.
// Package meshdb has the lock order.
//
// # Terms
//
//	stamp     the epoch, time and hash of an ACL, which identify and order its versions
//	boundary  the default verdict for other organisations, and the imports: the routes and domains accepted from them
//	strict    a setting that denies other organisations what no rule allows
package policydb

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Records is the part of peers.Registry that a Store reads. The records tell which ACL the issuers have.
type Records interface {
	All() []*record.Record
	Members() []*record.Record
	Issuers() []*record.Record
	IsIssuer(*record.Record) bool
	SameOrganisation(*record.Record) bool
	LastOwn() *record.Record
}

// Signers is the part of trustdb.SignerLists that says who may sign the ACL.
type Signers interface {
	Own() trust.SignerList
	MaySign(*trust.Delegation) bool
}

// Config has the dependencies of a Store.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Records     Records
	Revocations record.Revocations
	Signers     Signers
	Pins        interface{ CheckListed() error } // trustdb.Pins
}

// Store holds the ACL. It verifies every policy that it is offered. Safe for concurrent use.
type Store struct {
	cfg      Config
	current  atomic.Pointer[Policy]       // never nil
	local    atomic.Pointer[localPolicy]  // nil without local rules and without strict
	enforced atomic.Pointer[RulesVersion] // nil before the first SetEnforced
	loaded   time.Time                    // when this run began
	awaited  bool                         // the signer list had signers when this run began, so a document exists
	mu       sync.Mutex                   // keeps an older ACL from being written last
}

// Open returns a Store with the ACL of the last run. Call it before peers.Registry.Restore.
func Open(cfg Config) (*Store, error) {
	s := &Store{cfg: cfg}
	if err := s.load(); err != nil {
		return nil, err
	}
	s.noteDamage()
	return s, nil
}
