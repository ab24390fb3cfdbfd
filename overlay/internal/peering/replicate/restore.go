package replicate

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

const (
	// restorePause is the pause between two rounds of RestoreRevocations.
	restorePause = time.Second
	// restorePartners is how many peers one round asks besides the issuers.
	restorePartners = 3
)

// RestoreRevocations fetches the revocations that a damaged store has lost. It returns true when the registry has them
// again, and false if none are lost or ctx has ended.
func (e *AntiEntropy) RestoreRevocations(ctx context.Context) bool {
	registry := e.cfg.Registry
	confirmed := make(map[trust.GatewayID]bool)
	pending := func(id trust.GatewayID) bool { return !confirmed[id] && e.alive(id) }
	for registry.AwaitsRevocations() && loop.Sleep(ctx, restorePause) {
		partners := registry.Draw(restorePartners, pending)
		for _, r := range registry.Issuers() {
			partners = append(partners, r.ID)
		}
		for _, id := range partners {
			if pending(id) {
				confirmed[id] = e.hasRevocationsOf(ctx, id)
			}
		}
		if e.sufficient(confirmed) {
			registry.RevocationsRestored()
			return true
		}
	}
	return false
}

// hasRevocationsOf runs an exchange with a peer, and reports whether this gateway already had all of the peer's revocations.
// If the signer lists were lost too, they must also agree with the peer's.
func (e *AntiEntropy) hasRevocationsOf(ctx context.Context, id trust.GatewayID) bool {
	registry := e.cfg.Registry
	before := registry.RevocationSummary()
	if e.Sync(ctx, id) != nil || registry.RevocationSummary() != before {
		return false
	}
	r, known := registry.Get(id)
	if !known {
		return false
	}
	if !e.cfg.Self.Awaits(state.FileSignerLists) {
		return true
	}
	ours := registry.SignerDigests()
	// This gateway's pins may refuse a version of another organisation that the peer has accepted.
	sameOwnList := ours != record.SignerDigests{} && registry.SameOrganisation(r) && r.Signers.Own == ours.Own
	return r.Signers.All == ours.All || sameOwnList
}

// sufficient reports whether the confirmed peers, those for which hasRevocationsOf was true, are together unlikely to
// hide a revocation. A single peer may be the revoked gateway itself.
func (e *AntiEntropy) sufficient(confirmed map[trust.GatewayID]bool) bool {
	registry := e.cfg.Registry
	self := e.cfg.Self
	isSelf := func(r *record.Record) bool { return r.ID == self.ID }
	isMissing := func(r *record.Record) bool { return !confirmed[r.ID] }
	members := slices.DeleteFunc(registry.Members(), func(r *record.Record) bool { return isSelf(r) || r.Leaf() })
	issuers := slices.DeleteFunc(registry.Issuers(), isSelf)
	sources := slices.DeleteFunc(slices.Clone(members), isMissing)
	if len(sources) == 0 {
		return false
	}
	ownSites := make(map[string]bool)
	for _, r := range sources {
		if registry.SameOrganisation(r) && !r.Chain.Certificate.Ephemeral {
			ownSites[r.Chain.Certificate.Site] = true
		}
	}
	// An issuer with its ledger has signed the revocations of its tombstones again at its start, so no source is a
	// gateway that has a tombstone.
	hasLedger := self.IssuingKey() != nil && !self.Awaits(state.FileLedger)
	allIssuers := len(issuers) > 0 && !slices.ContainsFunc(issuers, isMissing)
	allMembers := len(sources) == len(members)
	// A leaf has sessions only with its home gateways, and relies on them for all revocations.
	return hasLedger || allIssuers || allMembers || len(ownSites) >= 2 || self.Certificate().Leaf
}
