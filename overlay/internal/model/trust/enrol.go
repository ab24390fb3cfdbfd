package trust

import (
	"bytes"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hpke"
	"crypto/sha256"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// An enrolment is one exchange between a joining gateway and the redeemer, which is the issuer that the ticket names.
// Both messages are sealed, that is, encrypted with HPKE (RFC 9180), because other gateways may forward them:
//
//  1. The joining gateway calls SealRequest, which encrypts to the redeemer's key in the ticket.
//  2. The redeemer calls OpenRequest and Verify, and then SealReply, which encrypts to the reply key in the request.
//  3. The joining gateway calls OpenReply and VerifyReply.

// EnrolRequest asks a redeemer for the certificate that a ticket promises.
type EnrolRequest struct {
	TicketID [16]byte
	Identity IdentityKey
	ReplyKey ExchangeKey // the key to which the reply is encrypted; it is generated for this request alone
	object   wire.Object
}

// EnrolReply is the redeemer's answer.
type EnrolReply struct {
	Status      EnrolStatus
	Reason      string   // for people, at most 512 bytes
	Delegation  []byte   // the delegation object; only with EnrolGranted and EnrolDelegated
	Certificate []byte   // the certificate object; only with EnrolGranted
	Records     [][]byte // record objects with which the joining gateway may begin
	Epochs      [][]byte // epoch objects
	Signers     [][]byte // signer list objects, which name the keys that may sign the ACL of an organisation
	Policy      []byte   // the policy object of the organisation that the gateway joins
}

// The field numbers of an enrolment request and of its reply (docs/dev/protocol.md, section 2).
const (
	requestFieldTicketID = 1
	requestFieldIdentity = 2
	requestFieldReplyKey = 3

	replyFieldStatus      = 1
	replyFieldReason      = 2
	replyFieldDelegation  = 3
	replyFieldCertificate = 4
	replyFieldRecords     = 5
	replyFieldEpochs      = 6
	replyFieldSigners     = 7
	replyFieldPolicy      = 8
)

// EnrolStatus is the result of a request.
type EnrolStatus uint8

// The answers (docs/dev/protocol.md, section 2).
const (
	EnrolGranted       EnrolStatus = 1
	EnrolUsed          EnrolStatus = 2
	EnrolExpired       EnrolStatus = 3
	EnrolUnknownTicket EnrolStatus = 4
	EnrolRefused       EnrolStatus = 5
	// EnrolDelegated answers a ticket that admits a whole organisation. The reply has a delegation for the key of the request.
	EnrolDelegated EnrolStatus = 6
	// EnrolExhausted says that the ticket has no free name or address now.
	EnrolExhausted EnrolStatus = 7
)

// The beginnings of HPKE's info parameter (docs/dev/protocol.md, section 2).
const (
	infoRequest = "planetmesh/1/enrol-request\x00"
	infoReply   = "planetmesh/1/enrol-reply\x00"
)

// sealedHeaderLen is the length of the unencrypted header of a sealed request: ticket ID[16] ‖ redeemer gateway ID[16].
const sealedHeaderLen = 32

// MaxSealedRequest bounds a sealed request (docs/dev/protocol.md, section 4).
const MaxSealedRequest = 4 << 10

// MaxSealedReply bounds a sealed reply (docs/dev/protocol.md, section 4).
const MaxSealedReply = 64 << 10

// maxReason bounds the text of a reply (docs/dev/protocol.md, section 2).
const maxReason = 512

var (
	errSealed = fmt.Errorf("%w: sealed message", ErrFormat)
	suiteKDF  = hpke.HKDFSHA256()
	suiteAEAD = hpke.ChaCha20Poly1305()
)

// SealRequest returns the signed and encrypted request with which an identity redeems ticket t.
// The caller keeps replyKey and the request for OpenReply.
func SealRequest(t *Ticket, identity ed25519.PrivateKey, replyKey *ecdh.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(requestFieldTicketID, t.ID[:])
	w.Field(requestFieldIdentity, identity.Public().(ed25519.PublicKey))
	w.Field(requestFieldReplyKey, replyKey.PublicKey().Bytes())
	raw, err := encode(wire.EnrolRequest, t.Root.id, &w, t.key(), identity)
	if err != nil {
		return nil, err
	}
	redeemer := IDOf(t.Root.id, t.RedeemerIdentity)
	header := append(bytes.Clone(t.ID[:]), redeemer[:]...)
	sealed, err := seal(t.RedeemerLink[:], infoRequest+string(t.Root.id[:]), header, raw)
	if err != nil {
		return nil, err
	}
	return append(header, sealed...), nil
}

// Redeemer returns the issuer to which an encrypted request is addressed, so that another gateway can forward the request.
func Redeemer(sealed []byte) (GatewayID, error) {
	if len(sealed) < sealedHeaderLen || len(sealed) > MaxSealedRequest {
		return GatewayID{}, errSealed
	}
	return GatewayID(sealed[16:32]), nil
}

// RequestedTicket returns the ticket ID in the header of an encrypted request. OpenRequest authenticates the header.
func RequestedTicket(sealed []byte) (id [16]byte) {
	copy(id[:], sealed)
	return id
}

// OpenRequest decrypts a request. link is the redeemer's private X25519 key, whose public key is in the ticket.
// OpenRequest checks no signature; the caller must call Verify.
func OpenRequest(mesh MeshID, link *ecdh.PrivateKey, sealed []byte) (*EnrolRequest, error) {
	if len(sealed) < sealedHeaderLen || len(sealed) > MaxSealedRequest {
		return nil, errSealed
	}
	header := sealed[:sealedHeaderLen]
	raw, err := open(link, infoRequest+string(mesh[:]), header, sealed[sealedHeaderLen:])
	if err != nil {
		return nil, err
	}
	q, err := decodeRequest(raw)
	if err != nil {
		return nil, wrap("enrolment request", err)
	}
	if !bytes.Equal(q.TicketID[:], header[:16]) {
		return nil, errSealed // the unencrypted header names another ticket than the request
	}
	return q, nil
}

// decodeRequest reads an enrolment request; no signature is checked.
func decodeRequest(raw []byte) (*EnrolRequest, error) {
	o, err := wire.Decode(wire.EnrolRequest, raw)
	if err != nil {
		return nil, err
	}
	q := &EnrolRequest{object: o}
	r := wire.NewReader(o.Body)
	r.RequiredFixed(requestFieldTicketID, q.TicketID[:])
	r.RequiredFixed(requestFieldIdentity, q.Identity[:])
	r.RequiredFixed(requestFieldReplyKey, q.ReplyKey[:])
	return q, r.Close()
}

// Verify checks the two signatures of the request. The first is by the ticket key, and proves that the sender has
// the secret ticket. The second is by the identity key for which the sender wants a certificate.
func (q *EnrolRequest) Verify(mesh MeshID, ticketKey ed25519.PublicKey) error {
	if !q.object.Verify(mesh, 0, ticketKey) || !q.object.Verify(mesh, 1, q.Identity[:]) {
		return fmt.Errorf("enrolment request: %w", ErrSignature)
	}
	return nil
}

// SealReply encrypts the reply to q. sealed is the encrypted form of q. A reason that is too long is truncated.
func SealReply(mesh MeshID, q *EnrolRequest, sealed []byte, reply EnrolReply) ([]byte, error) {
	raw, err := reply.encode()
	if err != nil {
		return nil, wrap("enrolment reply", err)
	}
	if len(raw)+sealOverhead > MaxSealedReply {
		return nil, wrap("enrolment reply", errSealed)
	}
	return seal(q.ReplyKey[:], replyInfo(mesh, sealed), nil, raw)
}

func (reply EnrolReply) encode() ([]byte, error) {
	if err := reply.checkForm(); err != nil {
		return nil, err
	}
	var w wire.Writer
	w.Uint8(replyFieldStatus, uint8(reply.Status))
	w.Optional(replyFieldReason, encodeReason(reply.Reason))
	w.Field(replyFieldDelegation, reply.Delegation)
	w.Field(replyFieldCertificate, reply.Certificate)
	w.Optional(replyFieldRecords, concat(reply.Records))
	w.Field(replyFieldEpochs, concat(reply.Epochs))
	w.Optional(replyFieldSigners, concat(reply.Signers))
	w.Optional(replyFieldPolicy, reply.Policy)
	return encode(wire.EnrolReply, MeshID{}, &w)
}

// encodeReason truncates a reason to maxReason bytes, and removes invalid UTF-8, such as a character that was cut in two.
func encodeReason(reason string) []byte {
	truncated := reason[:min(len(reason), maxReason)]
	return []byte(strings.ToValidUTF8(truncated, ""))
}

// replyInfo returns HPKE's info parameter for a reply, which binds the reply to the mesh and to one sealed request.
func replyInfo(mesh MeshID, request []byte) string {
	sum := sha256.Sum256(request)
	return infoReply + string(mesh[:]) + string(sum[:])
}

// OpenReply decrypts answer, which is the reply to the encrypted request in sealed.
func OpenReply(mesh MeshID, replyKey *ecdh.PrivateKey, sealed, answer []byte) (*EnrolReply, error) {
	if len(answer) > MaxSealedReply {
		return nil, errSealed
	}
	raw, err := open(replyKey, replyInfo(mesh, sealed), nil, answer)
	if err != nil {
		return nil, err
	}
	reply, err := decodeReply(raw)
	if err != nil {
		return nil, wrap("enrolment reply", err)
	}
	return reply, nil
}

// decodeReply reads an enrolment reply; the objects in it are not verified.
func decodeReply(raw []byte) (*EnrolReply, error) {
	o, err := wire.Decode(wire.EnrolReply, raw)
	if err != nil {
		return nil, err
	}
	reply := new(EnrolReply)
	r := wire.NewReader(o.Body)
	reply.Status = EnrolStatus(r.Uint8(replyFieldStatus))
	reply.Reason = string(r.Optional(replyFieldReason))
	if len(reply.Reason) > maxReason || !utf8.ValidString(reply.Reason) {
		r.Fail(fmt.Errorf("%w: reason", ErrFormat))
	}
	reply.Delegation = r.Field(replyFieldDelegation)
	reply.Certificate = r.Field(replyFieldCertificate)
	reply.Records, err = wire.SplitList(wire.Record, r.Optional(replyFieldRecords))
	r.Fail(err)
	reply.Epochs, err = wire.SplitList(wire.Epoch, r.Field(replyFieldEpochs))
	r.Fail(err)
	reply.Signers, err = wire.SplitList(wire.Signers, r.Optional(replyFieldSigners))
	r.Fail(err)
	reply.Policy = r.Optional(replyFieldPolicy)
	r.Fail(reply.checkForm())
	return reply, r.Close()
}

// checkForm refuses an unknown status, and a reply that does not have exactly the objects that its status needs.
func (reply EnrolReply) checkForm() error {
	needsCertificate := reply.Status == EnrolGranted
	needsDelegation := reply.Status == EnrolGranted || reply.Status == EnrolDelegated
	hasCertificate := reply.Certificate != nil
	hasDelegation := reply.Delegation != nil
	switch {
	case reply.Status < EnrolGranted, reply.Status > EnrolExhausted:
		return fmt.Errorf("%w: status %d", ErrFormat, reply.Status)
	case hasDelegation != needsDelegation, hasCertificate != needsCertificate:
		return fmt.Errorf("%w: status %d with %d bytes of chain", ErrFormat, reply.Status, len(reply.Delegation)+len(reply.Certificate))
	}
	return nil
}

// VerifyReply checks that a granted reply has exactly what the ticket promised to this identity, and returns the chain.
// It does not check the validity period; VerifyChain does.
//
// The delegation may have been renewed since the ticket was signed. It must have the same number and organisation as the
// ticket's delegation: only the authority assigns the number, and the overlay address depends on the organisation.
func VerifyReply(t *Ticket, identity IdentityKey, reply *EnrolReply) (Chain, error) {
	ch, err := DecodeChain(reply.Delegation, reply.Certificate)
	if err != nil {
		return Chain{}, err
	}
	if err := t.Root.VerifyChainForm(ch); err != nil {
		return Chain{}, err
	}
	c, d := ch.Certificate, ch.Delegation
	nameMatches, grantsMatch := t.matchSlot(c)
	switch {
	case c.Identity != identity:
		return Chain{}, fmt.Errorf("certificate is for another identity: %w", ErrTicketMismatch)
	case c.Ticket != t.ID:
		return Chain{}, fmt.Errorf("certificate is for another ticket: %w", ErrTicketMismatch)
	case !nameMatches, c.Site != t.Site:
		return Chain{}, fmt.Errorf("certificate is for %s at %s: %w", c.Gateway, c.Site, ErrTicketMismatch)
	case c.Permissions != t.Permissions:
		return Chain{}, fmt.Errorf("certificate has permissions %#x: %w", c.Permissions, ErrTicketMismatch)
	case d.Number != t.Delegation.Number, d.Organisation != t.Delegation.Organisation:
		return Chain{}, fmt.Errorf("certificate is by another issuer than the ticket: %w", ErrTicketMismatch)
	case c.Ephemeral != t.Ephemeral:
		return Chain{}, fmt.Errorf("certificate and ticket are not both ephemeral: %w", ErrTicketMismatch)
	case c.Leaf != t.Leaf:
		return Chain{}, fmt.Errorf("certificate and ticket are not both for a leaf: %w", ErrTicketMismatch)
	case !grantsMatch:
		return Chain{}, fmt.Errorf("certificate grants other prefixes: %w", ErrTicketMismatch)
	}
	return ch, nil
}

// seal encrypts to an X25519 public key: enc ‖ ciphertext (RFC 9180, base mode).
func seal(public []byte, info string, aad, plain []byte) ([]byte, error) {
	key, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, err
	}
	to, err := hpke.NewDHKEMPublicKey(key)
	if err != nil {
		return nil, err
	}
	enc, sender, err := hpke.NewSender(to, suiteKDF, suiteAEAD, []byte(info))
	if err != nil {
		return nil, err
	}
	ciphertext, err := sender.Seal(aad, plain)
	if err != nil {
		return nil, err
	}
	return append(enc, ciphertext...), nil
}

// encLen is the length of an encapsulated X25519 key (RFC 9180, section 7.1).
const encLen = 32

// sealOverhead is the number of bytes that seal adds to a message: the encapsulated key, and the tag of
// ChaCha20-Poly1305 (RFC 8439, section 2.8).
const sealOverhead = encLen + 16

// open decrypts what seal made.
func open(key *ecdh.PrivateKey, info string, aad, sealed []byte) ([]byte, error) {
	if len(sealed) < encLen {
		return nil, errSealed
	}
	from, err := hpke.NewDHKEMPrivateKey(key)
	if err != nil {
		return nil, err
	}
	recipient, err := hpke.NewRecipient(sealed[:encLen], from, suiteKDF, suiteAEAD, []byte(info))
	if err != nil {
		return nil, errSealed
	}
	plain, err := recipient.Open(aad, sealed[encLen:])
	if err != nil {
		return nil, errSealed
	}
	return plain, nil
}
