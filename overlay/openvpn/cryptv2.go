package openvpn

import (
	"bytes"
	"crypto/hmac"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
)

// CryptV2Key is the server key of tls-crypt-v2. In that mode each client has its own tls-crypt key, and the server needs
// no list of those keys. A client instead appends a copy of its key to its reset, encrypted with the server key.
//
// A CryptV2Key prints as [redacted]. The zero value is no key.
type CryptV2Key struct{ half keyHalf }

// ParseCryptV2Key reads the file that "openvpn --genkey tls-crypt-v2-server" writes.
func ParseCryptV2Key(text []byte) (CryptV2Key, error) {
	var k CryptV2Key
	block, _ := pem.Decode(text)
	if block != nil && block.Type == "OpenVPN tls-crypt-v2 server key" && len(block.Bytes) == 2*slotSize {
		copy(k.half.cipher[:], block.Bytes)
		copy(k.half.hmac[:], block.Bytes[slotSize:])
	}
	if k.IsZero() {
		return k, errors.New("not a tls-crypt-v2 server key")
	}
	return k, nil
}

// IsZero reports whether k is the zero value.
func (k CryptV2Key) IsZero() bool { return k == CryptV2Key{} }

// Format writes [redacted] for every verb.
func (k CryptV2Key) Format(f fmt.State, _ rune) { io.WriteString(f, "[redacted]") }

// LogValue returns [redacted].
func (k CryptV2Key) LogValue() slog.Value { return slog.StringValue("[redacted]") }

// The sizes of a wrapped client key (WKc), from tls_crypt.h of OpenVPN.
const (
	minWKc = cryptTag + staticKeySize + 2
	maxWKc = 1024
)

// unwrap splits a packet that ends with a wrapped client key (tls_crypt_v2_wrap_client_key of OpenVPN):
//
//	tls-crypt packet | tag (32) | AES-256-CTR(client key (256) | metadata) | length from the tag on (2)
//
// The tag is HMAC-SHA256 over the length, the client key and the metadata.
func (k CryptV2Key) unwrap(p []byte) (packet []byte, clientKey StaticKey, err error) {
	// A server without tls-crypt-v2 does not accept the opcodes that carry a wrapped key.
	if k.IsZero() {
		return nil, clientKey, ReasonOpcode
	}
	if len(p) < minWKc {
		return nil, clientKey, ReasonShort
	}
	length := p[len(p)-2:]
	size := int(binary.BigEndian.Uint16(length))
	if size < minWKc || size > min(maxWKc, len(p)-controlHeader) {
		return nil, clientKey, ReasonMalformed
	}
	wrapped := p[len(p)-size : len(p)-2]
	tag := wrapped[:cryptTag]
	plain := bytes.Clone(wrapped[cryptTag:])
	var w cryptWrapping
	w.crypt(&k.half, tag, plain)
	if !hmac.Equal(tag, w.tag(&k.half, length, plain)) {
		return nil, clientKey, ReasonAuth
	}
	copy(clientKey.raw[:], plain)
	return p[:len(p)-size], clientKey, nil
}

// resendWKc is the payload of a reset that asks the client to repeat its wrapped key: type, length and flag (ssl_pkt.h
// of OpenVPN).
const resendWKc = "\x00\x01\x00\x02\x00\x01"

// canResendWKc reports whether the packet ID of a client's reset announces that the client understands resendWKc.
// Such a client sets the four lower bits of the ID's first byte.
func canResendWKc(id uint32) bool { return id>>24&0x0f == 0x0f }
