package ca

import (
	"bytes"
	"crypto/ed25519"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// The signer list of an organisation names the issuing keys that may sign its ACL, and the issuing keys that are revoked.
// A change is a new signed version of the list, and gateways merge all versions that they accept.
//
// The revocation of an issuing key must not cut off the members that the key has certified. The revocation therefore
// lists the certificates that stay valid ("kept"). It names each certificate by its trust.Terms, a hash of the identity,
// names, grants and roles, which a renewal does not change.

// maxKept bounds how many certificates the key revocations of a signer list keep valid, so that the signed list fits its size limit.
const maxKept = 2560

// SignSigners signs the organisation's signer list with further entries. A stolen key may have filled the list up to the size
// limit of a version. Versions merge by union, so the result then has only the further entries.
func (i *Issuer) SignSigners(more trust.SignerList) ([]byte, error) {
	sign := func(list trust.SignerList) ([]byte, error) {
		return trust.SignerVersion{Delegation: i.delegation, List: list.Merge(more)}.Sign(i.cfg.Root.ID(), i.key)
	}
	own := i.cfg.Signers.Own()
	raw, err := sign(own)
	if signer, listed := own.Signer(i.delegation.IssuingKey()); err != nil && listed {
		return sign(trust.SignerList{Signers: []trust.Signer{signer}})
	}
	return raw, err
}

// KeyRevocations returns the revocations of some issuing keys. Each revocation keeps the certificates that its key has
// signed for known members, unless the member is an issuer. It also keeps the certificates of the members that have not run yet.
// The result repeats the earlier revocations, without the certificates that no member uses any more.
func (i *Issuer) KeyRevocations(keys []trust.IssuingKey) []trust.KeyRevocation {
	keys = slices.Clone(keys)
	for _, v := range i.cfg.Signers.Own().Revoked {
		keys = append(keys, v.IssuingKey)
	}
	// The leaves come last, so they are the first to be cut off at maxKept. A leaf can join again.
	records := i.unrevoked(slices.Concat(i.cfg.Registry.Expired(), i.records()))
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

// unstartedTerms returns the trust.Terms of the certificates whose gateways have joined, but have not run and so have no record.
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

// HandOver lets a signer stay a signer when its gateway gets a new issuing key. It returns a version of the signer list
// that adds the key of successor. The old issuing key, which is still in the store, signs that version, even if its root CA
// was replaced. HandOver returns nil unless the old key is a signer.
func HandOver(cfg Config, successor *trust.Delegation) ([]byte, error) {
	list := cfg.Signers.Own()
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
	// The version leaves out the revocations of keys from a later epoch than the signing key.
	list.Revoked = slices.DeleteFunc(list.Revoked, func(v trust.KeyRevocation) bool { return v.Epoch > d.Epoch })
	return trust.SignerVersion{Delegation: d, List: list}.Sign(cfg.Root.ID(), key)
}

// RecoverSigner returns a version of the signer list that makes the new issuer of a recovery a signer, or nil if that is not
// possible. If the gateway's previous issuing key is a signer, that key signs the version. Otherwise the new key signs,
// and the version has a proof of the recovery key.
func (i *Issuer) RecoverSigner(gateway string, recovery ed25519.PrivateKey) ([]byte, error) {
	d := i.delegation
	list := i.cfg.Signers.Own()
	raw, err := HandOver(i.cfg, d)
	if raw != nil || err != nil {
		return raw, err
	}
	if !list.HasDocument() || d.Kind != trust.KindIssuer { // Only the issuers of the unconstrained founder have KindIssuer.
		return nil, nil
	}
	mesh := i.cfg.Root.ID()
	list = list.Merge(trust.SignerList{Signers: []trust.Signer{trust.NewSigner(d, gateway)}})
	return trust.SignerVersion{Delegation: d, List: list, Recovery: trust.ProveRecovery(mesh, d, recovery)}.Sign(mesh, i.key)
}

// signersForReply returns the versions of the signer lists that a new member starts with. If all versions together are
// too large for the reply, the result is one newly signed version of this organisation's list, unless that list is empty.
func (i *Issuer) signersForReply() ([][]byte, error) {
	const most = 24 << 10
	if i.cfg.Registry == nil {
		return nil, nil
	}
	if all := i.cfg.Signers.Versions(); len(bytes.Join(all, nil)) <= most {
		return all, nil
	}
	if isEmpty := i.cfg.Signers.Own().Digest() == [16]byte{}; isEmpty {
		return nil, nil
	}
	raw, err := i.SignSigners(trust.SignerList{})
	return [][]byte{raw}, err
}

// learnsFrom reports whether the ledger may learn from a certificate. The certificate must be from an issuer that shares the
// ledger, and not from a revoked issuing key, because such a key may have signed anything.
func (i *Issuer) learnsFrom(chain trust.Chain) bool {
	return i.sharesLedger(chain.Delegation) && !i.ofRevokedKey(chain)
}

// ofRevokedKey reports whether the issuing key of a chain is revoked, and the revocation has not kept the certificate.
func (i *Issuer) ofRevokedKey(chain trust.Chain) bool {
	return i.cfg.Registry != nil && i.cfg.Signers.Of(chain.Delegation).Revokes(chain)
}

// vouchesFor reports whether the ledger alone shows that the holder of a certificate is a permanent member and no issuer.
// Such a member can renew although its issuing key is revoked. The member may have been restored from a backup, and have
// an earlier certificate than the certificate that the revocation has kept.
func (i *Issuer) vouchesFor(c *trust.Certificate) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	m := i.ledger.members.rows[originOf(c)]
	isPermanentMember := !c.Ephemeral && m.live() && m.Identity == key(c.Identity)
	return isPermanentMember && m.Issued != i.ledger.term
}
