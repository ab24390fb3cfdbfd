package kubeadm

import (
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"time"
)

// tokenTTL is the lifetime of a bootstrap token. It covers one run of kubeinit, and later runs create new tokens.
// The certificates that init uploads have the same lifetime (a constant of kubeadm), so both expire together.
const tokenTTL = 2 * time.Hour

const redacted = "[redacted]"

// Token is a bootstrap token, with which a host may ask to become a node.
// Printing or logging a Token does not reveal it. The zero Token means no token.
type Token struct{ text string }

var tokenForm = regexp.MustCompile(`^[a-z0-9]{6}\.[a-z0-9]{16}$`)

const tokenAlphabet = "0123456789abcdefghijklmnopqrstuvwxyz"

// NewToken makes a token from a source of randomness such as crypto/rand.Reader.
func NewToken(random io.Reader) (Token, error) {
	const idLength, secretLength = 6, 16 // a dot separates the two parts
	out := make([]byte, 0, idLength+1+secretLength)
	b := make([]byte, 1)
	for len(out) < cap(out) {
		if len(out) == idLength {
			out = append(out, '.')
			continue
		}
		if _, err := io.ReadFull(random, b); err != nil {
			return Token{}, fmt.Errorf("generate a bootstrap token: %w", err)
		}
		// 252 is the largest multiple of 36 that fits in a byte. Skipping the values from 252 on makes all 36 characters
		// equally likely.
		if b[0] < 252 {
			out = append(out, tokenAlphabet[b[0]%36])
		}
	}
	return Token{string(out)}, nil
}

func (t Token) check() error {
	if !tokenForm.MatchString(t.text) {
		return errors.New("a bootstrap token is six and sixteen of a-z0-9 with a dot between")
	}
	return nil
}

// Secret is the token itself. The six characters before the dot are public: see ID.
func (t Token) Secret() string { return t.text }

// ID is the public part, which names the token's Secret in kube-system; empty
// for the zero Token.
func (t Token) ID() string {
	if len(t.text) < 6 {
		return ""
	}
	return t.text[:6]
}

// Format prints [redacted].
func (Token) Format(s fmt.State, _ rune) { io.WriteString(s, redacted) }

// LogValue logs [redacted].
func (Token) LogValue() slog.Value { return slog.StringValue(redacted) }

// CertificateKey encrypts the certificates that init uploads for the other
// control planes. Printing or logging a CertificateKey does not reveal it. The zero value means no key.
type CertificateKey struct{ text string }

// NewCertificateKey makes a key from a source of randomness such as
// crypto/rand.Reader.
func NewCertificateKey(random io.Reader) (CertificateKey, error) {
	b := make([]byte, 32) // AES-256, as kubeadm wants it
	if _, err := io.ReadFull(random, b); err != nil {
		return CertificateKey{}, fmt.Errorf("generate a certificate key: %w", err)
	}
	return CertificateKey{hex.EncodeToString(b)}, nil
}

func (k CertificateKey) check() error {
	if b, err := hex.DecodeString(k.text); err != nil || len(b) != 32 {
		return errors.New("a certificate key is 64 hexadecimal digits")
	}
	return nil
}

// Secret is the key itself.
func (k CertificateKey) Secret() string { return k.text }

// Format prints [redacted].
func (CertificateKey) Format(s fmt.State, _ rune) { io.WriteString(s, redacted) }

// LogValue logs [redacted].
func (CertificateKey) LogValue() slog.Value { return slog.StringValue(redacted) }

// KeyPair is a certificate and its private key, in PEM. Printing a KeyPair does not reveal it.
type KeyPair struct {
	Certificate []byte `json:"certificate"`
	Key         []byte `json:"key"`
}

// Format prints [redacted].
func (KeyPair) Format(s fmt.State, _ rune) { io.WriteString(s, redacted) }

// Authority returns the first certificate in the content of ca.crt, in PEM. A joining host authenticates the cluster by
// this certificate, which must be a CA certificate.
func Authority(caCrt []byte) ([]byte, error) {
	for {
		block, rest := pem.Decode(caCrt)
		if block == nil {
			return nil, errors.New("ca.crt holds no certificate")
		}
		caCrt = rest
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("ca.crt: %w", err)
		}
		if !cert.IsCA {
			return nil, errors.New("ca.crt: not a CA certificate")
		}
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}), nil
	}
}
