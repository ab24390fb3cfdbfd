package meshnet

import "github.com/planetmesh/planetmesh/overlay"

// These are the errors of [Start] and [Create]. Test all errors with errors.Is. Each is the same value as in package overlay.
var (
	// ErrNoState says that there is neither state nor a ticket.
	ErrNoState = overlay.ErrNoState
	// ErrStateExists says that the state belongs to another mesh, or to a member that was removed.
	ErrStateExists = overlay.ErrStateExists
	// ErrStateInUse says that another process has locked the state.
	ErrStateInUse = overlay.ErrStateInUse
	// ErrStateExposed says that other users can read a key in Config.Dir.
	ErrStateExposed = overlay.ErrStateExposed
	// ErrStateCorrupt says that a file of the state is damaged.
	ErrStateCorrupt = overlay.ErrStateCorrupt
	// ErrTicketExpired says that the ticket's TTL is over.
	ErrTicketExpired = overlay.ErrTicketExpired
	// ErrTicketUsed says that all uses of the ticket are spent.
	ErrTicketUsed = overlay.ErrTicketUsed
	// ErrTicketRefused says that the issuer refuses the ticket for another reason, such as its cancellation.
	ErrTicketRefused = overlay.ErrTicketRefused
	// ErrPoolExhausted says that the ticket has no free name or address now. A later start may succeed.
	ErrPoolExhausted = overlay.ErrPoolExhausted
)

// These are the errors of [Gateway.Ticket].
var (
	// ErrNotIssuer says that this member has no issuing key.
	ErrNotIssuer = overlay.ErrNotIssuer
	// ErrTicketRequest says that the request is invalid, or describes a ticket that cannot work.
	ErrTicketRequest = overlay.ErrTicketRequest
)

// These are the errors of dials and lookups. Their text names the gateway or the rule.
var (
	// ErrNoPath says that no member for the host answers or, from [Start], that no issuer answers. A retry is safe.
	ErrNoPath = overlay.ErrNoPath
	// ErrUnknownGateway says that no member has the name or the address.
	ErrUnknownGateway = overlay.ErrUnknownGateway
	// ErrDenied says that an ACL denies the connection.
	ErrDenied = overlay.ErrDenied
	// ErrNoIPv4 says that the destination is an IPv4 address, and that the program has none.
	ErrNoIPv4 = overlay.ErrNoIPv4
)

// These errors say why a gateway has ended.
var (
	// ErrClosed says that the gateway is closed. It is also net.ErrClosed.
	ErrClosed = overlay.ErrClosed
	// ErrUndelivered says that a peer did not acknowledge written data before the gateway closed.
	ErrUndelivered = overlay.ErrUndelivered
	// ErrEphemeralEnded says that an ephemeral member was revoked, or that no issuer has renewed its certificate.
	ErrEphemeralEnded = overlay.ErrEphemeralEnded
	// ErrRotated says that an operator has rotated the member's keys. Call [Start] again.
	ErrRotated = overlay.ErrRotated
)
