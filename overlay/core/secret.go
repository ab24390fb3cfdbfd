package core

import (
	"fmt"
	"log/slog"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Secret is text that must stay out of logs. Every way to print it gives "[redacted]"; Reveal returns the text.
// The zero value is empty.
type Secret struct{ text ca.Secret }

// Reveal returns the secret itself, for the one place that hands it over.
func (s Secret) Reveal() string { return string(s.text) }

// String returns "[redacted]".
func (s Secret) String() string { return "[redacted]" }

// Format implements fmt.Formatter for every verb.
func (s Secret) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte("[redacted]")) }

// LogValue implements slog.LogValuer.
func (s Secret) LogValue() slog.Value { return slog.StringValue("[redacted]") }

// MarshalText implements encoding.TextMarshaler, so that JSON is safe too.
func (s Secret) MarshalText() ([]byte, error) { return []byte("[redacted]"), nil }

// NewRecoverySecret generates a secret for RecoverRequest.Next.
func NewRecoverySecret() Secret { return Secret{ca.SecretOf(state.NewSigningKey())} }

// RecoverySecret parses the text of a recovery secret. It tolerates the spaces and typographic dashes of a pasted copy.
func RecoverySecret(text string) Secret {
	return Secret{ca.Secret(strings.Join(strings.Fields(plaintext.Typed(text)), ""))}
}

// AuthorityKey is a private key of the root CA.
type AuthorityKey struct{ Secret }

// NewAuthorityKey generates one key of a multi-party root CA.
func NewAuthorityKey() AuthorityKey { return AuthorityKey{NewRecoverySecret()} }

// AuthorityKeyOf parses the result of Reveal.
func AuthorityKeyOf(text string) AuthorityKey { return AuthorityKey{RecoverySecret(text)} }

// Public returns the public key for InitRequest.Authorities, or "" if k is not a valid key.
func (k AuthorityKey) Public() string {
	key, err := k.text.SigningKey()
	if err != nil {
		return ""
	}
	return ca.FormatPublicKey(state.PublicKey(key))
}
