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

// A gateway whose store has lost revocations opens no tunnel, because any peer may be revoked. It fetches the
// revocations from its peers, but cannot rely on just any peer: a revoked peer would hide its own revocation.
// A peer counts as confirmed once an exchange with that peer brings no new revocation. The restore ends when enough
// peers are confirmed (see sufficient).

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
	for e.cfg.Revocations.Lost() && loop.Sleep(ctx, restorePause) {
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
			e.cfg.Revocations.Restored()
			return true
		}
	}
	return false
}

// hasRevocationsOf runs an exchange with a peer, and reports whether this gateway already had all of the peer's revocations.
//
// The store may also have lost the signer lists, of which each organisation has its own. Then this gateway's lists must
// match the digests in the peer's record too: either all lists, or the list of an organisation that both belong to.
func (e *AntiEntropy) hasRevocationsOf(ctx context.Context, id trust.GatewayID) bool {
	registry := e.cfg.Registry
	before := e.cfg.Revocations.Summary()
	if e.Sync(ctx, id) != nil || e.cfg.Revocations.Summary() != before {
		return false
	}
	r, known := registry.Get(id)
	if !known {
		return false
	}
	if !e.cfg.Self.Awaits(state.FileSignerLists) {
		return true
	}
	ours := e.cfg.Signers.Digests()
	// The own list is enough, because the keys that this gateway has pinned may refuse a version of another
	// organisation's list that the peer has accepted.
	sameOwnList := ours != record.SignerDigests{} && registry.SameOrganisation(r) && r.Signers.Own == ours.Own
	return r.Signers.All == ours.All || sameOwnList
}

// sufficient reports whether the confirmed peers are together unlikely to hide a revocation. At least one other gateway
// must be confirmed, but that gateway may itself be revoked. So one of these conditions must hold too:
//
//   - This gateway is an issuer that still has its ledger, which lists the gateways that were removed.
//   - All other issuers of this organisation are confirmed.
//   - All other gateways are confirmed.
//   - Gateways of two sites of this organisation are confirmed. Ephemeral members do not count.
//   - This member is a leaf.
func (e *AntiEntropy) sufficient(confirmed map[trust.GatewayID]bool) bool {
	registry := e.cfg.Registry
	self := e.cfg.Self
	isSelf := func(r *record.Record) bool { return r.ID == self.ID }
	isMissing := func(r *record.Record) bool { return !confirmed[r.ID] }
	members := slices.DeleteFunc(registry.Members(), func(r *record.Record) bool { return isSelf(r) || r.Leaf() })
	issuers := slices.DeleteFunc(registry.Issuers(), isSelf)
	sources := slices.DeleteFunc(slices.Clone(members), isMissing) // the confirmed gateways
	if len(sources) == 0 {
		return false
	}
	ownSites := make(map[string]bool)
	for _, r := range sources {
		if registry.SameOrganisation(r) && !r.Chain.Certificate.Ephemeral {
			ownSites[r.Chain.Certificate.Site] = true
		}
	}
	// The ledger has a tombstone for each removed gateway. At its start, an issuer with its ledger has signed the
	// revocations of those gateways again, so none of them is among the sources.
	hasLedger := self.IssuingKey() != nil && !self.Awaits(state.FileLedger)
	allIssuers := len(issuers) > 0 && !slices.ContainsFunc(issuers, isMissing)
	allMembers := len(sources) == len(members)
	// A leaf has sessions only with its home gateways, and relies on them for all revocations.
	return hasLedger || allIssuers || allMembers || len(ownSites) >= 2 || self.Certificate().Leaf
}
