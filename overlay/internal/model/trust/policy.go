package trust

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Policy is one version of an ACL text that an issuer has signed for the gateways of its organisation.
type Policy struct {
	Delegation *Delegation // the delegation whose key signs the policy
	Time       time.Time   // later than the time of the previous version
	By         string      // the name of the issuer's gateway
	Text       string
	// Replaces has the versions that the issuer had before, the latest first. A stored policy may lack it.
	Replaces []PolicyStamp

	Stamp PolicyStamp // set by VerifyPolicy
	Raw   []byte      // the object followed by the text; set by VerifyPolicy
}

// The field numbers of a policy object (docs/dev/protocol.md, section 2).
const (
	policyFieldDelegation = 1
	policyFieldTime       = 2
	policyFieldBy         = 3
	policyFieldTextHash   = 4
	policyFieldReplaces   = 5
)

// maxReplaced bounds Policy.Replaces.
const maxReplaced = 16

// History returns the value of Replaces for the next version.
func (p Policy) History() []PolicyStamp {
	return append([]PolicyStamp{p.Stamp}, p.Replaces[:min(len(p.Replaces), maxReplaced-1)]...)
}

// Discards reports whether p overwrites a concurrent change. Two issuers can each sign a new version without knowing
// the other's, and the later version p then wins. p discards the earlier version unless the history of p has that
// version, or a later version with the same text. The result is false if Replaces does not reach back far enough to tell.
func (p Policy) Discards(earlier PolicyStamp) bool {
	if len(p.Replaces) == 0 {
		return false
	}
	oldestListed := p.Replaces[len(p.Replaces)-1]
	if !earlier.After(oldestListed) {
		return false
	}
	repeatsEarlier := func(s PolicyStamp) bool { return s.SameText(earlier) && !earlier.After(s) }
	return !slices.ContainsFunc(p.History(), repeatsEarlier)
}

// PolicyStamp identifies and orders the policies of an organisation: epoch u32 ‖ Unix time u64 ‖ 8 bytes of the text's hash.
type PolicyStamp [4 + 8 + 8]byte

// After reports whether the policy of s supersedes the policy of other.
func (s PolicyStamp) After(other PolicyStamp) bool { return bytes.Compare(s[:], other[:]) > 0 }

// Epoch returns the epoch of the delegation that signed the policy.
func (s PolicyStamp) Epoch() uint32 { return binary.BigEndian.Uint32(s[:4]) }

// Time returns Policy.Time.
func (s PolicyStamp) Time() time.Time { return time.Unix(int64(binary.BigEndian.Uint64(s[4:12])), 0) }

// SameText reports whether two policies have the same rules.
func (s PolicyStamp) SameText(other PolicyStamp) bool { return bytes.Equal(s[12:], other[12:]) }

// EpochOverlap is the time from a recovery to the OverlapUntil of the epoch that the recovery begins (docs/dev/protocol.md).
// A gateway that is off for longer renews its certificate as an expired one.
const EpochOverlap = 31 * 24 * time.Hour

// MissedPolicy reports whether a recovery has kept an outdated policy. A policy of a later epoch always wins, so an issuer
// that recovers the root CA without the latest policy would undo that policy. The policy missed counts as such a loss
// if it was signed under a replaced root CA key, later than the policy kept, and no later than the recovery.
func (root *Root) MissedPolicy(missed, kept PolicyStamp) bool {
	_, overlapEnd, _ := root.authority(missed.Epoch())
	if overlapEnd.IsZero() { // the epoch is the newest, or is not known
		return false
	}
	recoveryTime := overlapEnd.Add(-EpochOverlap)
	return missed.Time().After(kept.Time()) && !missed.Time().After(recoveryTime)
}

// Honoured reports whether the root CA of an epoch is the current one, or was replaced less than EpochOverlap ago.
func (root *Root) Honoured(epoch uint32, now time.Time) bool {
	_, until, ok := root.authority(epoch)
	return ok && (until.IsZero() || now.Before(until))
}

// Sign returns the signed policy object followed by the text, which is the input of VerifyPolicy.
func (p Policy) Sign(mesh MeshID, issuer ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(policyFieldDelegation, p.Delegation.raw)
	w.Time(policyFieldTime, p.Time)
	w.Name(policyFieldBy, p.By)
	textHash := sha256.Sum256([]byte(p.Text))
	w.Field(policyFieldTextHash, textHash[:])
	var replaces []byte
	for _, stamp := range p.Replaces {
		replaces = append(replaces, stamp[:]...)
	}
	w.Optional(policyFieldReplaces, replaces)
	raw, err := encode(wire.Policy, mesh, &w, issuer)
	return append(raw, p.Text...), err
}

// VerifyPolicy decodes a policy, and checks that the key of a delegation of the mesh has signed the policy and its text.
func (root *Root) VerifyPolicy(raw []byte) (p Policy, _ error) {
	o, text, err := wire.Cut(raw)
	if err != nil || o.Type != wire.Policy {
		return p, wrap("policy", ErrFormat)
	}
	var textHash [32]byte
	r := wire.NewReader(o.Body)
	p.Delegation, err = DecodeDelegation(r.Required(policyFieldDelegation))
	r.Fail(err)
	p.Time = r.Time(policyFieldTime)
	p.By = r.RequiredName(policyFieldBy)
	p.Text = string(text)
	p.Raw = raw
	r.RequiredFixed(policyFieldTextHash, textHash[:])
	for stamp := range slices.Chunk(r.Optional(policyFieldReplaces), len(PolicyStamp{})) {
		// A truncated stamp is skipped. It is no error, because the field is not critical.
		if len(stamp) == len(PolicyStamp{}) {
			p.Replaces = append(p.Replaces, PolicyStamp(stamp))
		}
	}
	if err := r.Close(); err != nil {
		return p, wrap("policy", err)
	}
	if !root.signedByIssuer(o, p.Delegation) || textHash != sha256.Sum256(text) {
		return p, wrap("policy", ErrSignature)
	}
	stamp := EpochTarget(p.Delegation.Epoch) // the epoch as a big-endian u32
	stamp = binary.BigEndian.AppendUint64(stamp, uint64(p.Time.Unix()))
	stamp = append(stamp, textHash[:]...)
	p.Stamp = PolicyStamp(stamp) // the conversion keeps the first 8 bytes of the hash
	return p, nil
}

// signedByIssuer reports whether the authority has signed d, and the key of d has signed o.
func (root *Root) signedByIssuer(o wire.Object, d *Delegation) bool {
	return root.VerifyDelegation(d) == nil && o.Verify(root.id, 0, d.Key[:])
}
