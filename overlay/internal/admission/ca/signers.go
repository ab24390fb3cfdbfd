package ca

import (
	"bytes"
	"crypto/ed25519"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// maxKept bounds the certificates that the revocations of a signer list keep, so that a version fits its object.
const maxKept = 2560

// SignSigners signs the organisation's signer list with further entries.
func (i *Issuer) SignSigners(more trust.SignerList) ([]byte, error) {
	list := i.cfg.Registry.SignerList().Merge(more)
	return trust.SignerVersion{Delegation: i.delegation, List: list}.Sign(i.cfg.Root.ID(), i.key)
}

// KeyRevocations returns the revocations of some issuing keys. They keep the certificates of the known members, except
// those of the keys' own gateways. The earlier revocations are included, without the certificates that no member uses any more.
func (i *Issuer) KeyRevocations(keys []trust.IssuingKey) []trust.KeyRevocation {
	keys = slices.Clone(keys)
	for _, v := range i.cfg.Registry.SignerList().Revoked {
		keys = append(keys, v.IssuingKey)
	}
	records := i.unrevoked(slices.Concat(i.cfg.Registry.Expired(), i.records())) // the leaves are last, and can join again
	unstarted := i.unstartedTerms()
	room := maxKept
	var out []trust.KeyRevocation
	for _, key := range keys {
		kept := slices.Clone(unstarted)
		for _, r := range records {
			if r.Chain.Delegation.IssuingKey() == key && !r.Issues {
				kept = append(kept, r.Chain.Certificate.Terms())
			}
		}
		kept = kept[:min(len(kept), room)]
		room -= len(kept)
		out = append(out, trust.KeyRevocation{IssuingKey: key, Kept: kept})
	}
	return out
}

// unstartedTerms returns the terms of the gateways that have joined and have not run yet.
func (i *Issuer) unstartedTerms() (terms []trust.Terms) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, t := range i.ledger.tickets.rows {
		c, err := trust.DecodeCertificate(t.Certificate)
		if err != nil { // the ticket is unused, or is that of an organisation
			continue
		}
		if m := i.ledger.members.rows[originOf(c)]; m.live() && !m.Ran {
			terms = append(terms, c.Terms())
		}
	}
	return terms
}

// HandOver returns the version with which the stored issuing key of a gateway adds its successor to the signer list.
// It returns nil unless the stored key is a signer. The root CA of that key may have been replaced.
func HandOver(cfg Config, successor *trust.Delegation) ([]byte, error) {
	list := cfg.Registry.SignerList()
	if !list.HasDocument() {
		return nil, nil
	}
	raw, err := state.LoadOptional(cfg.Store, state.FileIssuing)
	if raw == nil {
		return nil, err
	}
	d, err := trust.DecodeDelegation(raw)
	if err != nil {
		return nil, err
	}
	signer, signs := list.Signer(d.IssuingKey())
	if !signs {
		return nil, nil
	}
	key, err := state.LoadSigningKey(cfg.Store, state.FileIssuer)
	if err != nil {
		return nil, err
	}
	signer.IssuingKey = successor.IssuingKey()
	list = list.Merge(trust.SignerList{Signers: []trust.Signer{signer}})
	list.Revoked = slices.DeleteFunc(list.Revoked, func(v trust.KeyRevocation) bool { return v.Epoch > d.Epoch })
	return trust.SignerVersion{Delegation: d, List: list}.Sign(cfg.Root.ID(), key)
}

// RecoverSigner returns the version that makes the issuer of a recovery a signer, or nil if the recovery cannot do that.
func (i *Issuer) RecoverSigner(gateway string, recovery ed25519.PrivateKey) ([]byte, error) {
	d := i.delegation
	list := i.cfg.Registry.SignerList()
	raw, err := HandOver(i.cfg, d)
	if raw != nil || err != nil {
		return raw, err
	}
	if !list.HasDocument() || d.Kind != trust.KindIssuer {
		return nil, nil
	}
	mesh := i.cfg.Root.ID()
	list = list.Merge(trust.SignerList{Signers: []trust.Signer{trust.NewSigner(d, gateway)}})
	return trust.SignerVersion{Delegation: d, List: list, Recovery: trust.ProveRecovery(mesh, d, recovery)}.Sign(mesh, i.key)
}

// signersForReply returns the versions that a new member starts with: all of them, or else one for its organisation.
func (i *Issuer) signersForReply() ([][]byte, error) {
	const most = 24 << 10
	if i.cfg.Registry == nil {
		return nil, nil
	}
	if all := i.cfg.Registry.SignerVersions(); len(bytes.Join(all, nil)) <= most {
		return all, nil
	}
	if i.cfg.Registry.SignerList().Digest() == [16]byte{} {
		return nil, nil
	}
	raw, err := i.SignSigners(trust.SignerList{})
	return [][]byte{raw}, err
}

// learnsFrom reports whether a certificate belongs into the ledger. A revoked key may have signed anything.
func (i *Issuer) learnsFrom(chain trust.Chain) bool {
	return i.sharesLedger(chain.Delegation) && !i.ofRevokedKey(chain)
}

func (i *Issuer) ofRevokedKey(chain trust.Chain) bool {
	return i.cfg.Registry != nil && i.cfg.Registry.SignerListOf(chain.Delegation).Revokes(chain)
}

// vouchesFor reports whether the ledger alone shows that the holder of a certificate is a permanent member and no issuer.
// Such a member may return from a backup with an earlier certificate than the revocation of its issuer has kept.
func (i *Issuer) vouchesFor(c *trust.Certificate) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	m := i.ledger.members.rows[originOf(c)]
	isPermanentMember := !c.Ephemeral && m.live() && m.Identity == key(c.Identity)
	return isPermanentMember && m.Issued != i.ledger.term
}
