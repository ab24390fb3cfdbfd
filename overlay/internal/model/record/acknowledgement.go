package record

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Acknowledges reports whether the only news in r is that its gateway has got a later ACL, or has installed the rules of its ACL.
// previous is an earlier record of that gateway, or nil.
//
// A gateway that still has previous takes the other gateway for less current than it is, and for nothing else.
// That does not hold for the first ACL of a gateway, or for an issuer, whose record announces the ACL.
func (r *Record) Acknowledges(previous *Record) bool {
	if previous == nil || r.contentHash != previous.contentHash {
		return false
	}
	hasInstalled := r.Policy == previous.Policy && previous.Capabilities&^r.Capabilities&PolicyNotInForce != 0
	return r.Policy.After(previous.Policy) || hasInstalled
}

// hashContent returns the hash of a decoded record's body, with zeros for all that an acknowledgement changes.
func (r *Record) hashContent() [32]byte {
	if len(r.IssuerProof) > 0 {
		return r.BodyHash
	}
	body := bytes.Clone(r.object.Body)
	fields := wire.NewReader(body)
	clear(fields.Field(fieldSequence))
	clear(fields.Optional(fieldPolicy))
	copy(fields.Field(fieldCapabilities), binary.BigEndian.AppendUint64(nil, uint64(r.Capabilities&^(PolicyNotInForce|AllowsOutbound))))
	return sha256.Sum256(body)
}

// Contents is the view of a Book in which an acknowledgement equals the record that it follows. Books that compare their
// contents exchange no acknowledgements, of which each change of the ACL causes one for every gateway.
type Contents struct{ *Book }

// Summary returns a hash that is equal for two books exactly if their replicated records have the same contents.
func (c Contents) Summary() [32]byte {
	return c.summarise(&c.contentSummary, "contents", func(r *Record) [32]byte { return r.contentHash })
}

// Digest is Book.Digest with the hashes of the contents.
func (c Contents) Digest() []DigestEntry { return c.digest((*Record).contentDigest) }

// Newer is Book.Newer for a result of Digest. It leaves out the records whose contents are equal.
func (c Contents) Newer(theirs []DigestEntry) (send []*Record, want []trust.GatewayID) {
	return c.newer(theirs, (*Record).contentDigest)
}

func (r *Record) contentDigest() DigestEntry {
	return DigestEntry{ID: r.ID, Order: r.Order(), Hash: [16]byte(r.contentHash[:16])}
}
