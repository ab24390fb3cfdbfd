package openvpn

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash"
)

// wrapping is the protection of control packets: none, tls-auth or tls-crypt. tls-auth authenticates each packet with a
// pre-shared key, so that a host without the key cannot start a TLS handshake. tls-crypt also encrypts the packet.
// Both add a packet ID and a start time against replays. A wrapping holds only the keys; the caller has the replay state.
type wrapping interface {
	// overhead returns how many bytes the protection adds to a packet.
	overhead() int
	// seal returns the packet for the wire. id and time are for the peer's replay window; id is not the message id.
	seal(first byte, sid sessionID, id, time uint32, body []byte) []byte
	// open checks a packet and returns the body, which may lie within it.
	open(packet []byte) (unwrapped, error)
}

// unwrapped is a control packet that has passed wrapping.open. id and time are for the replay window. Without
// protection, both are 0.
type unwrapped struct {
	first    byte
	sid      sessionID
	id, time uint32
	body     []byte
}

// newWrapping builds the configured protection.
func newWrapping(t *TLS, d Digest) wrapping {
	switch t.Wrap {
	case WrapAuth:
		send, recv := t.WrapKey.directed(t.WrapDirection)
		return &authWrapping{hash: d.newHash(), size: d.size(), send: send.hmac[:d.size()], recv: recv.hmac[:d.size()]}
	case WrapCrypt:
		return newCryptWrapping(t.WrapKey, t.Role)
	default:
		return bareWrapping{}
	}
}

// bareWrapping is no protection.
type bareWrapping struct{}

func (bareWrapping) overhead() int { return 0 }

func (bareWrapping) seal(first byte, sid sessionID, _, _ uint32, body []byte) []byte {
	return append(append([]byte{first}, sid[:]...), body...)
}

func (bareWrapping) open(p []byte) (unwrapped, error) {
	if len(p) < controlHeader {
		return unwrapped{}, ReasonShort
	}
	return unwrapped{first: p[0], sid: sessionID(p[1:controlHeader]), body: p[controlHeader:]}, nil
}

// authWrapping is tls-auth:
//
//	op/key (1) | session id (8) | HMAC | id (4) | time (4) | body
//
// The HMAC is over id, time, op/key, session id, body, in this order.
type authWrapping struct {
	hash       func() hash.Hash
	size       int    // the size of the HMAC in bytes
	send, recv []byte // the HMAC keys
}

func (w *authWrapping) overhead() int { return w.size + 8 }

func (w *authWrapping) sum(key, header, idTime, body []byte) []byte {
	m := hmac.New(w.hash, key)
	m.Write(idTime)
	m.Write(header)
	m.Write(body)
	return m.Sum(nil)
}

func (w *authWrapping) seal(first byte, sid sessionID, id, time uint32, body []byte) []byte {
	p := append([]byte{first}, sid[:]...)
	var idTime [8]byte
	binary.BigEndian.PutUint32(idTime[:], id)
	binary.BigEndian.PutUint32(idTime[4:], time)
	p = append(p, w.sum(w.send, p, idTime[:], body)...)
	return append(append(p, idTime[:]...), body...)
}

func (w *authWrapping) open(p []byte) (unwrapped, error) {
	at := controlHeader + w.size
	if len(p) < at+8 {
		return unwrapped{}, ReasonShort
	}
	header, tag, idTime, body := p[:controlHeader], p[controlHeader:at], p[at:at+8], p[at+8:]
	if !hmac.Equal(tag, w.sum(w.recv, header, idTime, body)) {
		return unwrapped{}, ReasonAuth
	}
	return unwrapped{
		first: p[0], sid: sessionID(p[1:controlHeader]),
		id: binary.BigEndian.Uint32(idTime), time: binary.BigEndian.Uint32(idTime[4:]), body: body,
	}, nil
}

// cryptWrapping is tls-crypt:
//
//	op/key (1) | session id (8) | id (4) | time (4) | tag (32) | AES-256-CTR(body)
//
// The tag is HMAC-SHA256 over everything before it and the clear body; its first
// half is the initial counter.
type cryptWrapping struct{ send, recv keyHalf }

const cryptTag = sha256.Size

// newCryptWrapping builds tls-crypt. The TLS server sends with the first half of the key, and the client with the second.
func newCryptWrapping(k StaticKey, role Role) *cryptWrapping {
	a, b := k.halves()
	if role == TLSServer {
		return &cryptWrapping{send: a, recv: b}
	}
	return &cryptWrapping{send: b, recv: a}
}

func (w *cryptWrapping) overhead() int { return 8 + cryptTag }

// tag authenticates the unencrypted header plain and the clear body.
func (w *cryptWrapping) tag(half *keyHalf, plain, body []byte) []byte {
	m := hmac.New(sha256.New, half.hmac[:32])
	m.Write(plain)
	m.Write(body)
	return m.Sum(nil)
}

// crypt encrypts or decrypts body in place.
func (w *cryptWrapping) crypt(half *keyHalf, tag, body []byte) {
	block, err := aes.NewCipher(half.cipher[:32])
	if err != nil {
		panic("openvpn: aes refused a key of 32 bytes: " + err.Error())
	}
	cipher.NewCTR(block, tag[:aes.BlockSize]).XORKeyStream(body, body)
}

func (w *cryptWrapping) seal(first byte, sid sessionID, id, time uint32, body []byte) []byte {
	p := append([]byte{first}, sid[:]...)
	p = binary.BigEndian.AppendUint32(p, id)
	p = binary.BigEndian.AppendUint32(p, time)
	tag := w.tag(&w.send, p, body)
	p = append(append(p, tag...), body...)
	w.crypt(&w.send, tag, p[len(p)-len(body):])
	return p
}

func (w *cryptWrapping) open(p []byte) (unwrapped, error) {
	const tagAt = controlHeader + 8
	if len(p) < tagAt+cryptTag {
		return unwrapped{}, ReasonShort
	}
	plain, tag := p[:tagAt], p[tagAt:tagAt+cryptTag]
	body := append([]byte(nil), p[tagAt+cryptTag:]...)
	w.crypt(&w.recv, tag, body)
	if !hmac.Equal(tag, w.tag(&w.recv, plain, body)) {
		return unwrapped{}, ReasonAuth
	}
	return unwrapped{
		first: p[0], sid: sessionID(p[1:controlHeader]),
		id: binary.BigEndian.Uint32(p[controlHeader:]), time: binary.BigEndian.Uint32(p[controlHeader+4:]), body: body,
	}, nil
}
