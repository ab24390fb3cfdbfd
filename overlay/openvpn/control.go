package openvpn

import (
	"crypto/rand"
	"encoding/binary"
)

// controlPacket is a packet of the control channel without its protection:
//
//	op<<3 | key id (1) | sender's session id (8) | body
//
// The body has the acknowledged session id only if count is not 0. A P_ACK_V1 ends before the message id:
//
//	count (1) | message ids (4 each) | acknowledged session id (8) | message id (4) | TLS bytes
type controlPacket struct {
	op    uint8
	keyID uint8
	sid   sessionID // the sender's session id

	acks    []uint32  // the ids of the messages that this packet acknowledges
	ackSID  sessionID // the receiver's session id; valid only with acks
	id      uint32    // the message id
	payload []byte    // a part of the TLS stream
}

// sessionID names one side of one TLS session.
type sessionID [8]byte

func newSessionID() (s sessionID) {
	rand.Read(s[:])
	return s
}

// Opcodes. 1 and 2 are obsolete.
const (
	opSoftReset   = 3
	opControl     = 4
	opAck         = 5
	opDataV1      = 6
	opResetClient = 7
	opResetServer = 8
	opDataV2      = 9
	opResetWKc    = 10 // opResetClient, followed by the wrapped client key of tls-crypt-v2
	opControlWKc  = 11 // opControl, followed by the wrapped client key
)

const (
	// controlHeader is the size of the opcode byte and the session id.
	controlHeader = 1 + len(sessionID{})
	// maxAcks is how many acknowledgements OpenVPN accepts in one packet.
	maxAcks = 8
	// maxKeyID is the largest key id, and the mask of the key id in the first byte. Key id 1 comes after it, because
	// only the first key of a session has id 0.
	maxKeyID = 7
)

// first returns the first byte of the packet: the opcode and the key id.
func (p *controlPacket) first() byte { return p.op<<3 | p.keyID }

// body encodes the part of the packet after the session id.
func (p *controlPacket) body() []byte {
	dst := []byte{byte(len(p.acks))}
	for _, id := range p.acks {
		dst = binary.BigEndian.AppendUint32(dst, id)
	}
	if len(p.acks) > 0 {
		dst = append(dst, p.ackSID[:]...)
	}
	if p.op == opAck {
		return dst
	}
	dst = binary.BigEndian.AppendUint32(dst, p.id)
	return append(dst, p.payload...)
}

// parseControl parses an unwrapped packet. The payload lies within body.
func parseControl(first byte, sid sessionID, body []byte) (controlPacket, error) {
	p := controlPacket{op: first >> 3, keyID: first & maxKeyID, sid: sid}
	// The caller has already removed the wrapped client key, so the rest is an ordinary control packet.
	if p.op == opControlWKc {
		p.op = opControl
	}
	if len(body) < 1 {
		return p, ReasonMalformed
	}
	n := int(body[0]) // the number of acknowledgements
	body = body[1:]
	if n > maxAcks {
		return p, ReasonMalformed
	}
	if n > 0 && len(body) < 4*n+len(p.ackSID) {
		return p, ReasonMalformed
	}
	for i := range n {
		p.acks = append(p.acks, binary.BigEndian.Uint32(body[4*i:]))
	}
	body = body[4*n:]
	if n > 0 {
		body = body[copy(p.ackSID[:], body):]
	}
	if p.op == opAck {
		// A P_ACK_V1 must acknowledge a message, and has neither a message id nor a payload.
		if n == 0 || len(body) > 0 {
			return p, ReasonMalformed
		}
		return p, nil
	}
	if len(body) < 4 {
		return p, ReasonMalformed
	}
	p.id, p.payload = binary.BigEndian.Uint32(body), body[4:]
	return p, nil
}
