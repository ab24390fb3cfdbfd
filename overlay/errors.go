package overlay

import (
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// These are the errors of a store. Test all errors with errors.Is.
var (
	ErrNoState      = core.ErrNoState      // the store holds no gateway, or an ephemeral one that has expired
	ErrStateExists  = core.ErrStateExists  // the store holds a gateway already
	ErrStateInUse   = core.ErrStateInUse   // another process has locked the store
	ErrStateCorrupt = core.ErrStateCorrupt // a stored file differs from what was written
	ErrStateExposed = core.ErrStateExposed // other users can read a key file
)

// These are the errors of [Join].
var (
	ErrTicketExpired = core.ErrTicketExpired // the ticket's TTL is over
	ErrTicketUsed    = core.ErrTicketUsed    // all uses of the ticket are spent
	ErrTicketRefused = core.ErrTicketRefused // the issuer refuses the ticket for another reason
	ErrPoolExhausted = core.ErrPoolExhausted // the ticket has no free name or address now
)

// These are the errors of dials and lookups.
var (
	ErrNoPath         = core.ErrNoPath         // no gateway for the host answers
	ErrUnknownGateway = core.ErrUnknownGateway // no member has the name or the address
	ErrDenied         = core.ErrDenied         // an ACL denies the connection
	ErrNoIPv4         = core.ErrNoIPv4         // the destination is an IPv4 address, and this gateway has none
	ErrUnsupported    = core.ErrUnsupported    // the device or the host cannot do that; also errors.ErrUnsupported
)

// These errors say how a mesh has ended.
var (
	ErrClosed         = core.ErrClosed         // the mesh is closed; also net.ErrClosed
	ErrUndelivered    = core.ErrUndelivered    // a peer did not acknowledge written data
	ErrEphemeralEnded = core.ErrEphemeralEnded // an ephemeral member has expired or was revoked; join again
	ErrRotated        = core.ErrRotated        // the gateway has new keys; call Open again
)

// These are the errors of [Mesh.Ticket], [Issuer], [Trust] and [TestBed].
var (
	ErrNotIssuer          = core.ErrNotIssuer          // this gateway has no issuing key
	ErrTicketRequest      = core.ErrTicketRequest      // the request describes a ticket that cannot work
	ErrUnknownTicket      = core.ErrUnknownTicket      // the ID matches no ticket, or several
	ErrRemovesItself      = core.ErrRemovesItself      // a revocation would include the issuer that signs it
	ErrNoAuthority        = core.ErrNoAuthority        // this gateway does not have the root CA key
	ErrRecoverySecret     = core.ErrRecoverySecret     // the secret is not the current recovery secret
	ErrRecoveryUnfinished = core.ErrRecoveryUnfinished // the disk has failed; the gateway finishes the recovery later
	ErrNotSigner          = core.ErrNotSigner          // the Document does not list this issuer
	ErrNothingToConfirm   = core.ErrNothingToConfirm   // no ACL of this issuer awaits a confirmation
	ErrInvalidFlow        = core.ErrInvalidFlow        // the protocol or the port of a Flow is invalid
	ErrStaleFile          = core.ErrStaleFile          // a file would undo changes that were made since its export
	ErrNotReviewed        = core.ErrNotReviewed        // FileOptions.Reviewed is not the ID of the present plan
	ErrImpairment         = core.ErrImpairment         // an ImpairRequest is invalid
)

// UnreachableError says why a host is unreachable; see [core.UnreachableError].
type UnreachableError = core.UnreachableError

// GrantError says that a prefix lies outside the grant; see [meshtypes.GrantError].
type GrantError = meshtypes.GrantError

// OverlapError says that another site holds a prefix; see [meshtypes.OverlapError].
type OverlapError = meshtypes.OverlapError

// SettingsError names the sysctls that a container cannot set; see [meshtypes.SettingsError].
type SettingsError = meshtypes.SettingsError
