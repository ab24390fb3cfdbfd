package core

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/enrol"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Errors of Join. Test with errors.Is.
var (
	// ErrTicketExpired says that the ticket has expired by the clock of its issuer.
	ErrTicketExpired = enrol.ErrTicketExpired

	// ErrPoolExhausted says that every name or address of the ticket is in use. A name or address is free again a quarter
	// of an hour after its ephemeral member has stopped, or when its permanent member is removed.
	ErrPoolExhausted = enrol.ErrPoolExhausted

	// ErrTicketUsed says that other identities have spent all uses of the ticket.
	ErrTicketUsed = ca.ErrTicketUsed

	// ErrTicketRefused says that the issuer rejects the ticket for another reason.
	ErrTicketRefused = enrol.ErrTicketRefused
)

// Join enrols a new gateway: it generates keys, has them certified with a ticket, and stores a gateway that Open can
// start. Private keys never leave the store. It tries all seeds until one leads to an issuer of the ticket
// or ctx ends. The TLS fallback of Join and of a Mesh follows HTTPS_PROXY and NO_PROXY. If HTTPS_PROXY is not valid,
// Join tries each seed only once.
//
// Errors: ErrStateExists, ErrTicketUsed, ErrTicketExpired, ErrTicketRefused, ErrPoolExhausted, ErrNoPath if no seed
// answered, or an error of the store. A second call after a lost reply uses the same keys and spends no further use.
//
// With a reusable or ephemeral ticket, Join can precede every Open: if the gateway in the store has joined with that
// ticket, Join changes nothing and describes the gateway. The store of an ephemeral member counts as empty if the member
// has expired or was revoked, or if Join gets another ephemeral ticket. The store of a revoked permanent member gives
// ErrStateExists.
func Join(ctx context.Context, store Store, ticket Ticket, opts JoinOptions) (JoinResult, error) {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	return enrol.Join(ctx, store, ticket.parsed, opts)
}

// Joined describes the gateway in a store, and reports whether that gateway has joined with this ticket and is not known
// to be revoked. Joined changes nothing and takes no lock, so the gateway may be running. Call Joined before Join to make
// a join with any ticket repeatable.
func Joined(store Store, ticket Ticket) (JoinResult, bool) {
	return enrol.Joined(store, ticket.parsed, time.Now)
}

// Existing describes the gateway in a store, however that gateway was made, and returns false for an empty store. The
// gateway may be running. A store that cannot be read counts as empty.
func Existing(store Store) (JoinResult, bool) {
	return enrol.Existing(store)
}

// JoinKey returns the public key that Join will use with a store, for TicketRequest.For and PaperRequest.For.
// It returns ErrStateExists if the store holds a gateway.
func JoinKey(store Store) (string, error) { return enrol.PublicKey(store) }

// IdentityKey returns the public identity key of the gateway in a store. The gateway may be running. If the store holds
// no gateway, IdentityKey is JoinKey.
func IdentityKey(store Store) (string, error) {
	key, err := JoinKey(store)
	if !errors.Is(err, ErrStateExists) && !errors.Is(err, ErrStateInUse) {
		return key, err
	}
	// The store holds a gateway, or another process has locked it. The keys can be read without the lock.
	switch keys, loadErr := state.LoadKeys(store); {
	case errors.Is(loadErr, fs.ErrNotExist): // the process that holds the lock has not generated the keys yet
		return "", err
	case loadErr != nil:
		return "", loadErr
	default:
		return ca.FormatPublicKey(state.PublicKey(keys.Identity)), nil
	}
}

// JoinSigned creates the first gateway of an organisation, without a ticket and without a network. p is a signing request
// for the JoinKey of this store, and must have all signatures of the root CA.
func JoinSigned(store Store, p *Paper, first FirstGateway) (JoinResult, error) {
	return enrol.JoinSigned(store, p.request, first)
}
