package record

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"
	"time"
)

// MaxPeerKeys limits PeerKeys.
const MaxPeerKeys = 48

const peerKeySize = 8

// PeerKeys are the latest revocations and readmissions of the keys of a gateway's attached peers, the newest first.
// The gateway publishes them in its record. If the gateway is restored from an older backup, its peers send that record
// back, and the gateway learns again which keys it has revoked.
type PeerKeys []PeerKey

// PeerKey is the last decision about one key.
type PeerKey struct {
	Digest uint32 `json:"digest"` // the beginning of the key's SHA-256
	Stamp  uint32 `json:"stamp"`  // about the Unix time of the decision; odd for a revocation
}

func peerKeyDigest(key [32]byte) uint32 {
	sum := sha256.Sum256(key[:])
	return binary.BigEndian.Uint32(sum[:])
}

// Revoked reports whether the last decision about a key is a revocation.
func (l PeerKeys) Revoked(key [32]byte) bool {
	digest := peerKeyDigest(key)
	return slices.ContainsFunc(l, func(k PeerKey) bool { return k.Digest == digest && k.Stamp%2 == 1 })
}

// With returns the list after a key is revoked or readmitted. The new decision gets a higher stamp than all others,
// even if the clock was set back.
func (l PeerKeys) With(key [32]byte, revoked bool, now time.Time) PeerKeys {
	if l.Revoked(key) == revoked {
		return l
	}
	stamp := max(now.Unix(), 0)
	if len(l) > 0 {
		stamp = max(stamp, int64(l[0].Stamp)+2) // still higher after the lowest bit is cleared
	}
	// The lowest bit of the stamp holds the decision: 1 for a revocation, and 0 for a readmission.
	evenStamp := uint32(min(stamp, math.MaxUint32)) &^ 1
	next := PeerKey{Digest: peerKeyDigest(key), Stamp: evenStamp}
	if revoked {
		next.Stamp++
	}
	return l.Merge(PeerKeys{next})
}

// Merge returns the newest decision about each key of both lists, the newest first, and at most MaxPeerKeys.
func (l PeerKeys) Merge(other PeerKeys) (merged PeerKeys) {
	all := slices.Concat(l, other)
	slices.SortFunc(all, func(a, b PeerKey) int { return cmp.Or(cmp.Compare(b.Stamp, a.Stamp), cmp.Compare(a.Digest, b.Digest)) })
	for _, k := range all {
		if len(merged) < MaxPeerKeys && !slices.ContainsFunc(merged, func(m PeerKey) bool { return m.Digest == k.Digest }) {
			merged = append(merged, k)
		}
	}
	return merged
}

// Lacks reports whether Merge would change the list.
func (l PeerKeys) Lacks(other PeerKeys) bool { return !slices.Equal(l, l.Merge(other)) }

func (l PeerKeys) encode() (b []byte) {
	for _, k := range l {
		b = binary.BigEndian.AppendUint32(b, k.Digest)
		b = binary.BigEndian.AppendUint32(b, k.Stamp)
	}
	return b
}

// decodePeerKeys returns nothing for a malformed field, like decodeAttached.
func decodePeerKeys(b []byte) (l PeerKeys) {
	if len(b)%peerKeySize != 0 || len(b) > MaxPeerKeys*peerKeySize {
		return nil
	}
	for entry := range slices.Chunk(b, peerKeySize) {
		l = append(l, PeerKey{binary.BigEndian.Uint32(entry), binary.BigEndian.Uint32(entry[4:])})
	}
	return l.Merge(nil) // sorts the list and removes duplicates
}
