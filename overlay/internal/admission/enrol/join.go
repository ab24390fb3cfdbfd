// Package enrol is both sides of a join, which turns a ticket into a certificate:
//
//  1. [ca.Issuer.NewTicket] makes the ticket, and an operator takes it to the new machine.
//  2. There [Join] generates keys and sends an encrypted request to the ticket's seeds.
//  3. At a seed, [Server.Handle] receives it, and forwards it if the ticket is from another gateway.
//  4. [ca.Issuer.Redeem] checks the ticket and signs the certificate, which Join verifies and stores.
//
// A ticket is a join token. An issuer is a gateway with an intermediate CA key, and a seed is an endpoint of a gateway that
// the new machine contacts first. A store is the state directory of a gateway. An ephemeral member has a short-lived
// certificate, and leaves the mesh when it stops.
//
// The ticket of an organisation (Ticket.SitePrefix is set) yields a delegation, the certificate of a new intermediate CA.
// The new machine then certifies itself as the first gateway of that organisation.
package enrol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Package overlay exports and documents these errors.
var (
	ErrTicketExpired = errors.New("ticket has expired")
	ErrTicketRefused = errors.New("ticket was refused")
	ErrPoolExhausted = errors.New("the ticket's pool is exhausted")
)

func resultOf(root *trust.Root, c *trust.Certificate) meshtypes.JoinResult {
	return meshtypes.JoinResult{
		Mesh: root.Genesis.Name, MeshID: root.ID(), Gateway: c.Gateway, Site: c.Site,
		GatewayID: trust.IDOf(root.ID(), c.Identity), Prefixes: c.Prefixes(), NotAfter: c.NotAfter, Ephemeral: c.Ephemeral, Leaf: c.Leaf,
	}
}

// Join generates keys, has them certified with a ticket, and writes the gateway to an empty store.
// If the store already has a gateway that joined with the same reusable or ephemeral ticket, Join returns that gateway.
// An ephemeral member that was removed joins again with new keys.
func Join(ctx context.Context, store meshtypes.Store, t *trust.Ticket, opts meshtypes.JoinOptions) (_ meshtypes.JoinResult, err error) {
	if err := checkFirstGateway(t, opts.First); err != nil {
		return meshtypes.JoinResult{}, err
	}
	joined, unlock, err := state.LockForJoin(store, t, opts.Now())
	if err != nil {
		return meshtypes.JoinResult{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if joined != nil { // The store has the certificate of an earlier join with this ticket.
		switch removed, err := isRemoved(store, opts.Now); {
		case err != nil:
			return meshtypes.JoinResult{}, err
		case !removed:
			return resultOf(t.Root, joined), nil
		case !joined.Ephemeral:
			return meshtypes.JoinResult{}, fmt.Errorf("%w: %s, which was removed from the mesh", state.ErrExists, joined.Gateway)
		}
		// An ephemeral member was removed, and its keys are revoked. It starts again with an empty store.
		if err := state.Forget(store); err != nil {
			return meshtypes.JoinResult{}, err
		}
	}
	keys, err := loadOrCreateKeys(store)
	if err != nil {
		return meshtypes.JoinResult{}, err
	}
	seeds, lookupErr := seedsFor(ctx, t, opts)
	var noSeedErr error // why no address of the ticket is tried
	if len(seeds) == 0 && len(t.Seeds) > 0 {
		noSeedErr = errors.Join(onlyPrivateError(t), lookupErr)
	}
	canBeCalled := opts.Port != 0 // by an issuer behind a NAT
	if noSeedErr != nil && !canBeCalled {
		return meshtypes.JoinResult{}, noSeedErr
	}
	t = new(*t) // a parsed ticket is immutable
	t.Seeds = seeds
	reply, err := request(ctx, t, keys.Identity, opts)
	if noSeedErr != nil && errors.Is(err, peers.ErrNoPath) {
		return meshtypes.JoinResult{}, noSeedErr
	}
	if err != nil && lookupErr != nil {
		err = fmt.Errorf("%w; %w", err, lookupErr)
	}
	if err != nil {
		return meshtypes.JoinResult{}, err
	}
	if reply.Status == trust.EnrolDelegated && t.SitePrefix != "" {
		return joinAsOrganisation(store, t.Root, reply, t.Seeds, opts)
	}
	if err := refusal(reply); err != nil {
		return meshtypes.JoinResult{}, err
	}
	chain, err := trust.VerifyReply(t, state.PublicKey(keys.Identity), reply)
	if err != nil {
		return meshtypes.JoinResult{}, fmt.Errorf("reply of the issuer: %w", err)
	}
	// An ephemeral certificate that has already expired by this clock is refused. Otherwise every start of the gateway
	// would join again, and spend a use of the ticket.
	if c := chain.Certificate; state.CheckEphemeral(c, opts.Now()) != nil {
		return meshtypes.JoinResult{}, fmt.Errorf("the new certificate ends %s, and the clock here says %s: correct this clock or the issuer's",
			c.NotAfter.Format(time.DateTime), opts.Now().UTC().Format(time.DateTime))
	}
	if err := save(store, t, chain, reply); err != nil {
		return meshtypes.JoinResult{}, err
	}
	return resultOf(t.Root, chain.Certificate), nil
}

// checkFirstGateway checks that JoinOptions.First suits the ticket. The ticket of an organisation needs a valid first gateway.
// Any other ticket names its gateway itself, so first must be empty.
func checkFirstGateway(t *trust.Ticket, first meshtypes.FirstGateway) error {
	switch {
	case t == nil:
		return errors.New("join: empty ticket")
	case t.SitePrefix != "":
		return ca.CheckFirst(first, t.Root, meshtypes.Organisation{Name: t.Site, SitePrefix: t.SitePrefix, Ranges: t.Prefixes})
	case first.Site != "" || first.Gateway != "" || len(first.Prefixes) > 0:
		return errors.New("join: this ticket names site, gateway and prefixes itself")
	}
	return nil
}

// isRemoved reports whether the gateway in a store has received its own revocation.
func isRemoved(store meshtypes.Store, now func() time.Time) (bool, error) {
	self, err := state.Load(store, now)
	if err != nil {
		return false, err
	}
	db, err := meshdb.Read(self)
	if err != nil {
		return false, err
	}
	return db.Revocations.Revoked(self.Chain()), nil
}

// PublicKey returns the identity key, in base64, that a later Join with this empty store will use. It creates the keys if necessary.
func PublicKey(store meshtypes.Store) (string, error) {
	unlock, err := state.LockEmpty(store)
	if err != nil {
		return "", err
	}
	keys, err := loadOrCreateKeys(store)
	if err := errors.Join(err, unlock()); err != nil {
		return "", err
	}
	return ca.FormatPublicKey(state.PublicKey(keys.Identity)), nil
}

// loadOrCreateKeys returns the stored keys, or generates and stores new keys. The keys are stored before any use,
// so that an attempt whose reply was lost can be repeated with the same keys.
func loadOrCreateKeys(store meshtypes.Store) (state.Keys, error) {
	keys, err := state.LoadKeys(store)
	if !errors.Is(err, fs.ErrNotExist) {
		return keys, err // keys that cannot be read are not overwritten
	}
	if keys, err = state.NewKeys(); err != nil {
		return state.Keys{}, err
	}
	return keys, state.SaveFiles(store, keys.Files()...)
}

// refusal returns nil for a reply that grants a certificate, and otherwise the error for the reply's status.
func refusal(reply *trust.EnrolReply) error {
	switch reply.Status {
	case trust.EnrolGranted:
		return nil
	case trust.EnrolUsed:
		return fmt.Errorf("%w: %s", ca.ErrTicketUsed, reply.Reason)
	case trust.EnrolExhausted:
		return fmt.Errorf("%w: %s", ErrPoolExhausted, reply.Reason)
	case trust.EnrolExpired:
		return fmt.Errorf("%w: %s", ErrTicketExpired, reply.Reason)
	}
	return fmt.Errorf("%w: %s", ErrTicketRefused, reply.Reason)
}

// save writes the state files of the new gateway. The certificate comes last, because that file marks the store as complete.
func save(store meshtypes.Store, t *trust.Ticket, chain trust.Chain, reply *trust.EnrolReply) error {
	seeds, err := json.Marshal(t.Seeds)
	if err != nil {
		return err
	}
	if err := saveSigners(store, t.Root, reply); err != nil {
		return err
	}
	if err := savePolicy(store, reply); err != nil {
		return err
	}
	return state.SaveFiles(store,
		state.File{Name: state.FileGenesis, Data: t.Root.Genesis.Raw()},
		state.File{Name: state.FileEpochs, Data: state.EncodeList(t.Epochs)},
		state.File{Name: state.FileSeeds, Data: seeds},
		state.File{Name: state.FileRecords, Data: state.EncodeList(reply.Records)},
		state.File{Name: state.FileDelegation, Data: chain.Delegation.Raw()},
		state.File{Name: state.FileCertificate, Data: chain.Certificate.Raw()},
	)
}

// savePolicy stores the policy in a reply for the first start of the gateway. Only that start can verify the policy, because
// the configuration may limit who signs it.
func savePolicy(store meshtypes.Store, reply *trust.EnrolReply) error {
	if reply.Policy == nil {
		return store.Delete(state.FileJoinPolicy) // An earlier join may have left the file.
	}
	return store.Save(state.FileJoinPolicy, reply.Policy)
}

// saveSigners stores the signer lists of the issuer, so that the new gateway never trusts a key that they exclude.
func saveSigners(store meshtypes.Store, root *trust.Root, reply *trust.EnrolReply) error {
	if len(reply.Signers) == 0 {
		return nil
	}
	for _, raw := range reply.Signers {
		if _, err := root.VerifySignerVersion(raw); err != nil {
			return fmt.Errorf("reply of the issuer: %w", err)
		}
	}
	return state.SaveList(store, state.FileSignerLists, reply.Signers)
}
