package overlay

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Operations of the peer API by which a member becomes an issuer. Its key never leaves it.
const (
	opCandidate = "candidate" // for the public half of a new key
	opAppoint   = "appoint"   // brings the delegation of that
)

// ErrNoAuthority says that the key of the authority is not in the state of this gateway.
var ErrNoAuthority = errors.New("the key of the authority is not here")

// Trust is about who vouches for the gateways of a mesh. Safe for concurrent use.
type Trust struct {
	fellows *fellows
	stopped chan struct{}
	tell    func(context.Context, GatewayID) error // returns when a gateway has the own record

	mu        sync.Mutex         // guards candidate; one change of keys at a time
	candidate ed25519.PrivateKey // nil before somebody asks
}

// Events are the decisions of trust that this gateway made or heard of since a time, over
// restarts: the last 300 of each kind.
func (t *Trust) Events(since time.Time) []Event { return t.fellows.events.audit.since(since) }

// Leave has this gateway removed by an issuer other than itself, and deletes its issuing key
// if it has one. There is no way back but a new ticket and new keys.
func (t *Trust) Leave(ctx context.Context) error {
	if err := ended(t.stopped); err != nil {
		return err
	}
	return t.fellows.leave(ctx)
}

// AddIssuer lets a member do all that this issuer does, for good: only Recover takes that back.
// It returns when the member is one. Errors: ErrNotIssuer, ErrNoAuthority, ErrUnknownGateway, or
// why the member did not do it.
func (t *Trust) AddIssuer(ctx context.Context, gateway string) error {
	f := t.fellows
	i := f.issuer()
	if i == nil {
		return ErrNotIssuer
	}
	records := f.registry.sortedRecords()
	at := slices.IndexFunc(records, func(r *record.Record) bool {
		return r.Chain.Certificate.Gateway == gateway && i.peers(r.Chain.Delegation)
	})
	if at < 0 {
		return fmt.Errorf("%q: %w", gateway, ErrUnknownGateway)
	}
	r := records[at]
	if r.Issues {
		return nil
	}
	authority, err := loadSigningKey(f.self.store, fileAuthority)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNoAuthority
	} else if err != nil {
		return err
	}
	resp, err := f.api.ask(ctx, r.ID, apiRequest{Op: opCandidate})
	if err != nil || len(resp.Object) != ed25519.PublicKeySize {
		return fmt.Errorf("%s made no key: %s", gateway, excuse(err))
	}
	same := *i.delegation
	same.Key = [32]byte(resp.Object)
	d, err := same.Sign(f.self.mesh, authority)
	if err != nil {
		return err
	}
	if i.root.VerifyDelegation(d) != nil { // that of an earlier epoch
		return ErrNoAuthority
	}
	f.decided(EventIssuer, gateway, r.Chain.Certificate.Site, "appointed here")
	if _, err := f.api.ask(ctx, r.ID, apiRequest{Op: opAppoint, Object: d.Raw()}); err != nil {
		return fmt.Errorf("%s may not be an issuer yet: %w", gateway, err)
	}
	return nil
}

func (t *Trust) answerCandidate(_ context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	if err := t.fellows.fromIssuer(from, req.Op); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.candidate = newSigningKey()
	resp.Object = t.candidate.Public().(ed25519.PublicKey)
	return nil
}

func (t *Trust) answerAppoint(ctx context.Context, from GatewayID, req apiRequest, _ *apiResponse) error {
	f := t.fellows
	if err := f.fromIssuer(from, req.Op); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	d, err := trust.DecodeDelegation(req.Object)
	if err != nil {
		return err
	}
	i := &issuer{store: f.self.store, root: f.self.root, key: t.candidate, delegation: d, ledger: newLedger()}
	if i.key == nil || d.Key != publicOf(i.key) || d.Epoch != i.root.Epoch() || !i.peers(f.self.current.Load().Delegation) || i.root.VerifyDelegation(d) != nil {
		f.count("api.refused")
		return errors.New("this is no delegation of the authority for the key that was made here")
	}
	if f.issuer() == nil {
		if err := t.store(i); err != nil {
			return err
		}
		f.install(i)
		c := f.self.certificate()
		f.decided(EventIssuer, c.Gateway, c.Site, "appointed by %s", f.registry.nameOf(from))
	}
	if err := errors.Join(f.renew(ctx), t.tell(ctx, from)); err != nil {
		return err
	}
	f.pull(ctx)
	return nil
}

// store writes what a new issuer is, and more, in one step.
func (t *Trust) store(i *issuer, more ...stateFile) error {
	ledger, err := json.Marshal(i.ledger)
	if err != nil {
		return err
	}
	t.fellows.self.renewal.Lock()
	defer t.fellows.self.renewal.Unlock()
	return saveTogether(i.store, append(more, stateFile{ledgerFile, ledger}, stateFile{fileIssuing, i.delegation.Raw()}, keyFile(fileIssuer, i.key.Seed()))...)
}
