package trust

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Verification errors. Test with errors.Is.
var (
	// ErrFormat says that bytes are malformed, or are not in the canonical encoding.
	ErrFormat = wire.ErrFormat
	// ErrSignature says that a signature is invalid. An object of another mesh causes this error too, because every
	// signature covers the mesh ID.
	ErrSignature = errors.New("invalid signature")
	// ErrChain says that a certificate is not within its delegation.
	ErrChain = errors.New("certificate exceeds its delegation")
	// ErrTicketMismatch says that a reply grants something else than its ticket promised.
	ErrTicketMismatch = errors.New("does not match the ticket")
	// ErrGrant says that a prefix is forbidden or not granted.
	ErrGrant = errors.New("prefix not allowed")
	// ErrExpired says that validity is over, by this host's clock.
	ErrExpired = errors.New("no longer valid (or the clock here is ahead)")
	// ErrEphemeralExpired is ErrExpired for an ephemeral certificate. That expiry ends the gateway's membership.
	ErrEphemeralExpired = fmt.Errorf("ephemeral certificate is %w", ErrExpired)
	// ErrNotYetValid says that validity has not begun, by this host's clock.
	ErrNotYetValid = errors.New("not yet valid (or the clock here is behind)")
	// ErrRevoked says that a certificate, identity or organisation was withdrawn.
	ErrRevoked = errors.New("revoked")
)
