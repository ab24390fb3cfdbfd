package trust

import (
	"crypto/ed25519"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// RenewalRequest asks an issuer for a new certificate. It comes from a gateway that peers do not accept, usually because
// its certificate has expired. Such a gateway cannot open an ordinary session, so the request travels on an enrolment
// stream, which needs no valid certificate.
type RenewalRequest struct {
	Chain  Chain
	Time   time.Time // when the request was signed; limits how long the request can be replayed
	object wire.Object
}

// RenewalReply has the next certificate, or the reason for a refusal. The objects in the reply carry their own
// signatures; Reason is not authenticated.
type RenewalReply struct {
	Reason      string // for people, at most 512 bytes
	Delegation  []byte
	Certificate []byte
	Epochs      [][]byte
	Revocations [][]byte // the revocation objects that cover the requester
	Successor   []byte   // the record of the machine that has taken over the requester's name
}

// The field numbers of a renewal request and of its reply (docs/dev/protocol.md, section 2).
const (
	renewalFieldDelegation  = 1
	renewalFieldCertificate = 2
	renewalFieldTime        = 3

	renewalReplyFieldReason      = 1
	renewalReplyFieldDelegation  = 2
	renewalReplyFieldCertificate = 3
	renewalReplyFieldEpochs      = 4
	renewalReplyFieldRevocations = 5
	renewalReplyFieldSuccessor   = 6
)

// Sign returns the request object, signed by the identity of the certificate.
func (q RenewalRequest) Sign(mesh MeshID, identity ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(renewalFieldDelegation, q.Chain.Delegation.raw)
	w.Field(renewalFieldCertificate, q.Chain.Certificate.raw)
	w.Time(renewalFieldTime, q.Time)
	return encode(wire.RenewalRequest, mesh, &w, identity)
}

// IsRenewalRequest reports whether raw is a renewal request, as opposed to the encrypted request of a join.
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
	delegation := r.Required(renewalFieldDelegation)
	certificate := r.Required(renewalFieldCertificate)
	q := &RenewalRequest{Time: r.Time(renewalFieldTime), object: o}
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
	w.Field(renewalReplyFieldReason, encodeReason(reply.Reason))
	w.Field(renewalReplyFieldDelegation, reply.Delegation)
	w.Field(renewalReplyFieldCertificate, reply.Certificate)
	w.Field(renewalReplyFieldEpochs, concat(reply.Epochs))
	w.Field(renewalReplyFieldRevocations, concat(reply.Revocations))
	w.Field(renewalReplyFieldSuccessor, reply.Successor)
	return encode(wire.RenewalReply, MeshID{}, &w)
}

// DecodeRenewalReply reads a reply object. The objects in it are not verified.
func DecodeRenewalReply(raw []byte) (RenewalReply, error) {
	o, err := wire.Decode(wire.RenewalReply, raw)
	if err != nil {
		return RenewalReply{}, err
	}
	r := wire.NewReader(o.Body)
	reply := RenewalReply{
		Reason:      string(r.Field(renewalReplyFieldReason)),
		Delegation:  r.Field(renewalReplyFieldDelegation),
		Certificate: r.Field(renewalReplyFieldCertificate),
	}
	if len(reply.Reason) > maxReason || !utf8.ValidString(reply.Reason) {
		r.Fail(fmt.Errorf("%w: reason", ErrFormat))
	}
	reply.Epochs, err = wire.SplitList(wire.Epoch, r.Field(renewalReplyFieldEpochs))
	r.Fail(err)
	reply.Revocations, err = wire.SplitList(wire.Revocation, r.Field(renewalReplyFieldRevocations))
	r.Fail(err)
	reply.Successor = r.Field(renewalReplyFieldSuccessor)
	return reply, wrap("renewal reply", r.Close())
}
