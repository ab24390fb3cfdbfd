package overlay

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Init creates a mesh in a store: its root CA, an issuer, and the first gateway. Show InitResult.Recovery to the operator,
// because it is stored nowhere. Init returns [ErrStateExists] unless the store is empty.
func Init(store Store, req InitRequest) (InitResult, error) { return core.Init(store, req) }

// Join makes the keys of a new gateway in a store, and has them certified with a ticket. It tries the ticket's addresses
// until an issuer answers or ctx ends. With a reusable or ephemeral ticket, Join can precede every [Open].
//
// The errors include [ErrStateExists], [ErrTicketUsed], [ErrTicketExpired], [ErrTicketRefused] and [ErrPoolExhausted],
// and [ErrNoPath] if no issuer has answered.
func Join(ctx context.Context, store Store, ticket Ticket, opts JoinOptions) (JoinResult, error) {
	return core.Join(ctx, store, ticket, opts)
}

// Open starts the gateway that [Init] or [Join] has stored. It waits for no peer, and ctx bounds only the call itself.
//
// The errors include [ErrNoState], [ErrStateInUse], [ErrStateCorrupt], [ErrStateExposed], [ErrUnsupported], a *[GrantError]
// for a route that is not granted, and syscall.EADDRINUSE.
func Open(ctx context.Context, cfg Config) (*Mesh, error) {
	m, err := core.Open(ctx, cfg)
	return (*Mesh)(m), err
}

// OpenWithoutTUN is [Open] for every device but [DeviceTUN]. A program that does not call Open is smaller, because it has
// no code for nftables and netlink.
func OpenWithoutTUN(ctx context.Context, cfg Config) (*Mesh, error) {
	m, err := core.OpenWithoutTUN(ctx, cfg)
	return (*Mesh)(m), err
}

// ParseTicket reads the text of a ticket and verifies its signatures. It tolerates the line breaks and quotation marks that
// mail programs insert. The error never repeats the text.
func ParseTicket(text string) (Ticket, error) { return core.ParseTicket(text) }

// OpenDir returns the store in a directory, which is created with mode 0700 when it is first used.
func OpenDir(dir string) *DirStore { return core.OpenDir(dir) }

// NewMemStore returns a store in memory with a copy of files, by name. With nil, the store is empty.
func NewMemStore(files map[string][]byte) *MemStore { return core.NewMemStore(files) }

// RecoverySecret parses the text of a recovery secret, for RecoverRequest.Secret.
func RecoverySecret(text string) Secret { return core.RecoverySecret(text) }

// NewRecoverySecret generates a secret for RecoverRequest.Next.
func NewRecoverySecret() Secret { return core.NewRecoverySecret() }

// AuthorityKeyOf parses the text of a root CA key.
func AuthorityKeyOf(text string) AuthorityKey { return core.AuthorityKeyOf(text) }

// NewAuthorityKey generates one key of a multi-party root CA, for InitRequest.Authorities.
func NewAuthorityKey() AuthorityKey { return core.NewAuthorityKey() }

// ParsePaper reads the text of a signing request, and verifies its signatures.
func ParsePaper(text string) (*Paper, error) { return core.ParsePaper(text) }

// JoinKey returns the public key with which an empty store will join, for TicketRequest.For and PaperRequest.For.
func JoinKey(store Store) (string, error) { return core.JoinKey(store) }

// JoinSigned creates the first gateway of an organisation from a signed request for the store's [JoinKey]. It needs no network.
func JoinSigned(store Store, signed *Paper, first FirstGateway) (JoinResult, error) {
	return core.JoinSigned(store, signed, first)
}
