package trust

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// SignerVersion is the whole SignerList of an organisation, as one issuing key has signed it. That list names the keys
// that may sign the organisation's ACL, and the issuing keys that are revoked.
//
// A gateway normally accepts a version of its own organisation only from a key that its list already has. After a recovery
// of the root CA, the new issuing key may not be listed, so the version carries a proof by the recovery key instead.
type SignerVersion struct {
	Delegation *Delegation
	List       SignerList
	Recovery   []byte // the result of ProveRecovery for Delegation; nil: none

	Raw []byte // set by VerifySignerVersion
}

// The field numbers of a signer list object (docs/dev/protocol.md, section 2).
const (
	signersFieldDelegation = 1
	signersFieldSigners    = 2
	signersFieldRevoked    = 3
	signersFieldRecovery   = 4
)

// ProveRecovery returns a proof that the holder of the recovery key has chosen the issuing key of d. recovery is the key
// that began the epoch of d. The proof is the public recovery key, followed by its signature of the issuing key.
func ProveRecovery(mesh MeshID, d *Delegation, recovery ed25519.PrivateKey) []byte {
	return slices.Concat([]byte(recovery.Public().(ed25519.PublicKey)), ed25519.Sign(recovery, recoveryMessage(mesh, d)))
}

func recoveryMessage(mesh MeshID, d *Delegation) []byte {
	return slices.Concat([]byte("planetmesh/1/recovered-signer\x00"), mesh[:], d.Key[:])
}

// Sign returns the signer list object, which is the input of VerifySignerVersion.
func (v SignerVersion) Sign(mesh MeshID, issuer ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(signersFieldDelegation, v.Delegation.raw)
	w.Field(signersFieldSigners, v.List.encodeSigners())
	w.Field(signersFieldRevoked, v.List.encodeRevoked())
	w.Field(signersFieldRecovery, v.Recovery)
	return encode(wire.Signers, mesh, &w, issuer)
}

// VerifySignerVersion decodes a signer list object, and makes the checks that do not depend on earlier versions.
// SignerList.Admit checks whether the key may sign the version.
func (root *Root) VerifySignerVersion(raw []byte) (*SignerVersion, error) {
	v := &SignerVersion{Raw: bytes.Clone(raw)}
	o, err := wire.Decode(wire.Signers, v.Raw)
	if err != nil {
		return nil, err
	}
	r := wire.NewReader(o.Body)
	v.Delegation, err = DecodeDelegation(r.Required(signersFieldDelegation))
	r.Fail(err)
	v.List, err = decodeSignerList(r.Field(signersFieldSigners), r.Field(signersFieldRevoked))
	r.Fail(err)
	v.Recovery = r.Field(signersFieldRecovery)
	if err := r.Close(); err != nil {
		return nil, wrap("signer list", err)
	}
	d := v.Delegation
	if !root.signedByIssuer(o, d) {
		return nil, wrap("signer list", ErrSignature)
	}
	if v.Recovery != nil && !root.provesRecovery(d, v.Recovery) {
		return nil, wrap("signer list", ErrSignature)
	}
	for _, revoked := range v.List.Revoked {
		if revoked.Epoch > d.Epoch || revoked.IssuingKey == d.IssuingKey() {
			return nil, fmt.Errorf("signer list: a key revokes itself, or a key of a later root CA: %w", ErrChain)
		}
	}
	return v, nil
}

// provesRecovery reports whether proof is a valid result of ProveRecovery for d. It is false for every organisation
// but the founder's, because other organisations do not own the recovery secret.
func (root *Root) provesRecovery(d *Delegation, proof []byte) bool {
	if d.Kind != KindIssuer || d.Epoch == 0 || len(proof) != ed25519.PublicKeySize+ed25519.SignatureSize {
		return false
	}
	key := proof[:ed25519.PublicKeySize]
	return root.Recovers(d.Epoch-1, key) && ed25519.Verify(key, recoveryMessage(root.id, d), proof[len(key):])
}

// issuingKeyLen is the length of an encoded IssuingKey: key[32] ‖ epoch u32.
const issuingKeyLen = 32 + 4

func (k IssuingKey) appendTo(b []byte) []byte {
	return binary.BigEndian.AppendUint32(append(b, k.Key[:]...), k.Epoch)
}

func decodeIssuingKey(b []byte) IssuingKey {
	return IssuingKey{[32]byte(b), binary.BigEndian.Uint32(b[32:])}
}

// encodeSigners returns key ‖ epoch u32 ‖ ID ‖ length u8 ‖ gateway for each signer.
func (l SignerList) encodeSigners() (b []byte) {
	for _, s := range l.Signers {
		b = append(s.appendTo(b), s.ID[:]...)
		b = append(b, byte(len(s.Gateway)))
		b = append(b, s.Gateway...)
	}
	return b
}

// encodeRevoked returns key ‖ epoch u32 ‖ count u16 ‖ kept terms for each revocation.
func (l SignerList) encodeRevoked() (b []byte) {
	for _, v := range l.Revoked {
		b = binary.BigEndian.AppendUint16(v.appendTo(b), uint16(len(v.Kept)))
		for _, t := range v.Kept {
			b = append(b, t[:]...)
		}
	}
	return b
}

// decodeSignerList reads the results of encodeSigners and encodeRevoked. It refuses unsorted and duplicate entries.
func decodeSignerList(signers, revoked []byte) (SignerList, error) {
	var l SignerList
	for b := signers; len(b) > 0; {
		const header = issuingKeyLen + len(SignerID{}) + 1 // the last byte is the length of the gateway's name
		if len(b) < header || len(b) < header+int(b[header-1]) {
			return l, fmt.Errorf("%w: signer cut short", ErrFormat)
		}
		end := header + int(b[header-1])
		s := Signer{decodeIssuingKey(b), SignerID(b[issuingKeyLen:]), string(b[header:end])}
		if err := wire.CheckName(s.Gateway); err != nil {
			return l, err
		}
		l.Signers = append(l.Signers, s)
		b = b[end:]
	}
	for b := revoked; len(b) > 0; {
		const header = issuingKeyLen + 2 // the last two bytes are the number of kept Terms
		end := header
		if len(b) >= header {
			end += len(Terms{}) * int(binary.BigEndian.Uint16(b[issuingKeyLen:]))
		}
		if len(b) < end {
			return l, fmt.Errorf("%w: revoked key cut short", ErrFormat)
		}
		v := KeyRevocation{IssuingKey: decodeIssuingKey(b)}
		for t := range slices.Chunk(b[header:end], len(Terms{})) {
			v.Kept = append(v.Kept, Terms(t))
		}
		l.Revoked = append(l.Revoked, v)
		b = b[end:]
	}
	// Merge sorts the entries and removes duplicates. Only canonical input then encodes to the same bytes again.
	l = SignerList{}.Merge(l)
	if !bytes.Equal(l.encodeSigners(), signers) || !bytes.Equal(l.encodeRevoked(), revoked) {
		return l, fmt.Errorf("%w: entries out of order", ErrFormat)
	}
	return l, nil
}
