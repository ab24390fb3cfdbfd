// Package trustdb holds what decides whether a certificate, a signer or an attached peer is still trusted: the revocations,
// the signer lists, the pins and the peer keys. It keeps no records. Package meshdb has the lock order.
//
// # Terms
//
//	signer list  the replicated list of the issuing keys that may sign a document, or are revoked (signerlists.go)
//	pins         the further limits that the configuration of a gateway puts on the signers (pins.go)
//	peer keys    the revocations and readmissions of the keys of a gateway's attached peers (peerkeys.go)
package trustdb

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Listener receives the changes of Revocations and SignerLists, which hold no lock during a call. A change is in effect
// before the call, and its write has been attempted.
type Listener interface {
	// CertificatesRevoked asks for the removal of the gateways for whose certificates isRevoked is true.
	CertificatesRevoked(isRevoked func(trust.Chain) bool)
	// RevocationsAdded reports new revocations and CA epochs, after CertificatesRevoked.
	RevocationsAdded([][]byte)
	// SignersChanged reports a new version of a signer list, after CertificatesRevoked.
	SignersChanged()
}

// Open reads what the last run has stored, and does not call the listener. The results belong together: a signer list can
// revoke an issuing key, and the revocations and the pins limit who may sign a signer list.
func Open(self *state.Identity, report *telemetry.Reporter, l Listener) (*Revocations, *SignerLists, *Pins, error) {
	revocations := &Revocations{self: self, report: report, listener: l, replicated: trust.NewRevocations(self.Root)}
	revocations.archive = revocations.replicated.Archive(state.RenewalGrace)
	pins := &Pins{self: self, revocations: revocations}
	signers := &SignerLists{self: self, report: report, listener: l, revocations: revocations, pins: pins}
	revocations.signers = signers
	for _, load := range []func() error{pins.load, revocations.load, signers.load} {
		if err := load(); err != nil {
			return nil, nil, nil, err
		}
	}
	return revocations, signers, pins, nil
}
