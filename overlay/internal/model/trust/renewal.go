package trust

import (
	"crypto/ed25519"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// RenewalRequest comes from a gateway that peers do not accept, usually because its certificate has expired. It
// travels on an enrolment stream, which needs no introduction.
type RenewalRequest struct {
	Chain  Chain
	Time   time.Time // of signing; bounds replays
	object wire.Object
}

// RenewalReply has the next certificate, or says why there is none. The objects in it carry their own signatures;
// Reason is not authenticated.
type RenewalReply struct {
	Reason      string // for people, at most 512 bytes
	Delegation  []byte
	Certificate []byte
	Epochs      [][]byte
	Revocations [][]byte // of the gateway that asked
	Successor   []byte   // the record of the machine that has its name now
}

// Sign returns the request object, signed by the identity of the certificate.
func (q RenewalRequest) Sign(mesh MeshID, identity ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(1, q.Chain.Delegation.raw)
	w.Field(2, q.Chain.Certificate.raw)
	w.Time(3, q.Time)
	return encode(wire.RenewalRequest, mesh, &w, identity)
}

// IsRenewalRequest tells a renewal request from the encrypted request of a join.
func IsRenewalRequest(raw []byte) bool {
	_, err := wire.Decode(wire.RenewalRequest, raw)
	return err == nil
}

// DecodeRenewalRequest reads a request object; no signature is checked.
func DecodeRenewalRequest(raw []byte) (*RenewalRequest, error) {
	o, err := wire.Decode(wire.RenewalRequest, raw)
	if err != nil {
		return nil, err
	}
	r := wire.NewReader(o.Body)
	delegation, certificate := r.Required(1), r.Required(2)
	q := &RenewalRequest{Time: r.Time(3), object: o}
	if err = r.Close(); err == nil {
		q.Chain, err = DecodeChain(delegation, certificate)
	}
	if err != nil {
		return nil, wrap("renewal request", err)
	}
	return q, nil
}

// Verify checks that the mesh has signed the chain, and that the holder of its identity key made the request. It
// checks no time.
func (q *RenewalRequest) Verify(root *Root) error {
	if !q.object.Verify(root.id, 0, q.Chain.Certificate.Identity[:]) {
		return wrap("renewal request", ErrSignature)
	}
	return root.VerifyChainForm(q.Chain)
}

// Encode returns the reply object. A reason that is too long is truncated.
func (reply RenewalReply) Encode() ([]byte, error) {
	var w wire.Writer
	w.Field(1, []byte(strings.ToValidUTF8(reply.Reason[:min(len(reply.Reason), maxReason)], "")))
	w.Field(2, reply.Delegation)
	w.Field(3, reply.Certificate)
	w.Field(4, concat(reply.Epochs))
	w.Field(5, concat(reply.Revocations))
	w.Field(6, reply.Successor)
	return encode(wire.RenewalReply, MeshID{}, &w)
}

// DecodeRenewalReply reads a reply object. The objects in it are not verified.
func DecodeRenewalReply(raw []byte) (RenewalReply, error) {
	o, err := wire.Decode(wire.RenewalReply, raw)
	if err != nil {
		return RenewalReply{}, err
	}
	r := wire.NewReader(o.Body)
	reply := RenewalReply{Reason: string(r.Field(1)), Delegation: r.Field(2), Certificate: r.Field(3)}
	if len(reply.Reason) > maxReason || !utf8.ValidString(reply.Reason) {
		r.Fail(fmt.Errorf("%w: reason", ErrFormat))
	}
	reply.Epochs, err = wire.SplitList(wire.Epoch, r.Field(4))
	r.Fail(err)
	reply.Revocations, err = wire.SplitList(wire.Revocation, r.Field(5))
	r.Fail(err)
	reply.Successor = r.Field(6)
	return reply, wrap("renewal reply", r.Close())
}
