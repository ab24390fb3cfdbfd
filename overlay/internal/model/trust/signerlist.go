package trust

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// SignerList says which issuing keys of an organisation may sign its document, and which keys are revoked. The document
// is the organisation's ACL, its default verdict, and the routes and domains that it accepts from other organisations
// (docs/decisions/0016-organisation-document.md).
//
// Both sets only grow, and versions merge by union, so no concurrent version undoes a revocation.
// A SignerList is immutable; the zero value is empty.
//
// lab/model/signers.pml models Merge, Signer and Admit. Change the model with them.
type SignerList struct {
	Signers []Signer        // sorted; includes the revoked signers
	Revoked []KeyRevocation // sorted by key
}

// IssuingKey is the key of a delegation under one root CA key.
type IssuingKey struct {
	Key   [32]byte
	Epoch uint32
}

// IssuingKey returns the key that d delegates to.
func (d *Delegation) IssuingKey() IssuingKey { return IssuingKey{d.Key, d.Epoch} }

func (k IssuingKey) compare(other IssuingKey) int {
	return cmp.Or(bytes.Compare(k.Key[:], other.Key[:]), cmp.Compare(k.Epoch, other.Epoch))
}

// Signer is one issuing key of an issuer.
type Signer struct {
	IssuingKey
	ID      SignerID
	Gateway string
}

// SignerID identifies an issuer across key changes. It is the first 16 bytes of the issuer's first listed key.
type SignerID [16]byte

// String returns 32 hex digits.
func (id SignerID) String() string { return hex.EncodeToString(id[:]) }

// NewSigner returns the entry for the first key of an issuer.
func NewSigner(d *Delegation, gateway string) Signer {
	return Signer{IssuingKey: d.IssuingKey(), ID: SignerID(d.Key[:]), Gateway: gateway}
}

func compareSigners(a, b Signer) int {
	return cmp.Or(cmp.Compare(a.Gateway, b.Gateway), bytes.Compare(a.ID[:], b.ID[:]), a.compare(b.IssuingKey))
}

// KeyRevocation revokes an issuing key and the certificates that the key has signed. The certificates whose Terms are
// in Kept stay valid, so that legitimate members need not renew, or be up, when the key is revoked.
type KeyRevocation struct {
	IssuingKey
	Kept []Terms // sorted
}

// Terms is a hash of a certificate's identity, names, grants and roles. A renewal does not change the hash.
type Terms [16]byte

// Terms returns the Terms of the certificate.
func (c *Certificate) Terms() Terms {
	text := fmt.Sprintf("%s %s %t %t %s\x00", c.Gateway, c.Site, c.Ephemeral, c.Leaf, c.Roles())
	sum := hash("terms", c.Identity[:], c.Origin[:], c.Ticket[:], []byte(text), wire.Prefixes(c.Prefixes()))
	return Terms(sum[:])
}

func compareTerms(a, b Terms) int { return bytes.Compare(a[:], b[:]) }

func (v KeyRevocation) keeps(t Terms) bool {
	_, found := slices.BinarySearchFunc(v.Kept, t, compareTerms)
	return found
}

// Merge returns the union of two lists; other need not be sorted. If both lists revoke a key, a certificate of that key
// stays valid only if both revocations keep the certificate.
func (l SignerList) Merge(other SignerList) SignerList {
	signers := slices.Concat(l.Signers, other.Signers)
	slices.SortFunc(signers, compareSigners)
	out := SignerList{Signers: slices.Compact(signers), Revoked: slices.Clone(l.Revoked)}
	for _, v := range other.Revoked {
		v.Kept = slices.Compact(slices.SortedFunc(slices.Values(v.Kept), compareTerms))
		at, known := out.findRevocation(v.IssuingKey)
		if known {
			existing := out.Revoked[at]
			out.Revoked[at].Kept = slices.DeleteFunc(v.Kept, func(t Terms) bool { return !existing.keeps(t) })
		} else {
			out.Revoked = slices.Insert(out.Revoked, at, v)
		}
	}
	return out
}

func (l SignerList) findRevocation(key IssuingKey) (at int, found bool) {
	return slices.BinarySearchFunc(l.Revoked, key, func(v KeyRevocation, key IssuingKey) int { return v.compare(key) })
}

// HasDocument reports whether the organisation has a document, which is so once it has named a signer.
func (l SignerList) HasDocument() bool { return len(l.Signers) > 0 }

// KeyRevoked reports whether an issuing key is revoked.
func (l SignerList) KeyRevoked(key IssuingKey) bool {
	_, found := l.findRevocation(key)
	return found
}

// Revokes reports whether a revoked key has signed a certificate, and the revocation has not kept that certificate.
func (l SignerList) Revokes(ch Chain) bool {
	at, found := l.findRevocation(ch.Delegation.IssuingKey())
	return found && !l.Revoked[at].keeps(ch.Certificate.Terms())
}

// Active returns the signers that are not revoked.
func (l SignerList) Active() []Signer {
	return slices.DeleteFunc(slices.Clone(l.Signers), func(s Signer) bool { return l.KeyRevoked(s.IssuingKey) })
}

// Signer returns the entry of a key that is listed and not revoked.
func (l SignerList) Signer(key IssuingKey) (Signer, bool) {
	i := slices.IndexFunc(l.Signers, func(s Signer) bool { return s.IssuingKey == key })
	if i < 0 || l.KeyRevoked(key) {
		return Signer{}, false
	}
	return l.Signers[i], true
}

// Excludes reports whether the list forbids a key to sign the policy: the key is revoked, or the list has only other signers.
func (l SignerList) Excludes(key IssuingKey) bool {
	_, isSigner := l.Signer(key)
	unlisted := l.HasDocument() && !isSigner
	return l.KeyRevoked(key) || unlisted
}

// ErrNotSigner says that an issuing key is not in the signer list.
var ErrNotSigner = errors.New("not a signer of the organisation's document")

// Admit returns an error unless a key may sign the next version of the list. The key must not be revoked, and must be
// listed or trusted. trusted says that the gateway has a reason outside the list to accept that key, such as a proof
// from the holder of the recovery key.
func (l SignerList) Admit(key IssuingKey, trusted bool) error {
	if l.KeyRevoked(key) {
		return ErrRevoked
	}
	if _, signs := l.Signer(key); !signs && !trusted {
		return ErrNotSigner
	}
	return nil
}

// Digest is equal for two lists exactly if they have the same entries. It is zero for the empty list.
func (l SignerList) Digest() [16]byte {
	if len(l.Signers)+len(l.Revoked) == 0 {
		return [16]byte{}
	}
	signers := hash("signers", l.encodeSigners())
	sum := hash("signer-list", signers[:], l.encodeRevoked())
	return [16]byte(sum[:])
}
