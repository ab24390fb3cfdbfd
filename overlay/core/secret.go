package core

import (
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// NewRecoverySecret generates a secret for RecoverRequest.Next.
func NewRecoverySecret() Secret { return ca.SecretOf(state.NewSigningKey()) }

// RecoverySecret parses the text of a recovery secret. It tolerates the spaces and typographic dashes of a pasted copy.
func RecoverySecret(text string) Secret {
	return meshtypes.NewSecret(strings.Join(strings.Fields(plaintext.Typed(text)), ""))
}

// AuthorityKey is a private key of the root CA.
type AuthorityKey struct{ Secret }

// NewAuthorityKey generates one key of a multi-party root CA.
func NewAuthorityKey() AuthorityKey { return AuthorityKey{NewRecoverySecret()} }

// AuthorityKeyOf parses the result of Reveal.
func AuthorityKeyOf(text string) AuthorityKey { return AuthorityKey{RecoverySecret(text)} }

// Public returns the public key for InitRequest.Authorities, or "" if k is not a valid key.
func (k AuthorityKey) Public() string {
	key, err := ca.SigningKeyOf(k.Secret)
	if err != nil {
		return ""
	}
	return ca.FormatPublicKey(state.PublicKey(key))
}
