package overlay

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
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

// Trust is about who vouches for the gateways of a mesh. Safe for concurrent use.
type Trust struct {
	fellows   *fellows
	policies  *policies
	stopped   chan struct{}
	tell      func(context.Context, GatewayID) error // returns when a gateway has the own record
	endpoints func() []netip.AddrPort
	rotation  *rotation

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

// AddIssuer makes a member an issuer of its organisation, for good: only Recover takes that back.
// It returns when the member is one. Errors: ErrNotIssuer, ErrNoAuthority, ErrUnknownGateway, or
// why the member did not do it.
func (t *Trust) AddIssuer(ctx context.Context, gateway string) error {
	ids, err := t.fellows.registry.resolve(gateway)
	if err != nil {
		return err
	}
	if t.fellows.registry.nameOf(ids[0]) != gateway {
		return fmt.Errorf("%q: %w", gateway, ErrUnknownGateway)
	}
	return t.appoint(ctx, ids[0])
}

func (t *Trust) appoint(ctx context.Context, id GatewayID) error {
	f := t.fellows
	i := f.issuer()
	if i == nil {
		return ErrNotIssuer
	}
	r, ok := f.registry.book.Get(id)
	if !ok || r.Chain.Delegation.Epoch < i.root.Epoch() && !i.carries(r.Chain) {
		return fmt.Errorf("the last recovery has not kept it: %w", ErrUnknownGateway)
	}
	if f.registry.issuesAny(r) {
		return nil
	}
	authority, err := loadAuthority(i.store, i.root)
	if err != nil {
		return err
	}
	c, bounds := r.Chain.Certificate, boundsOf(r.Chain.Delegation)
	resp, err := f.api.ask(ctx, id, apiRequest{Op: opCandidate})
	if err != nil || len(resp.Object) != ed25519.PublicKeySize {
		return fmt.Errorf("%s made no key: %s", c.Gateway, excuse(err))
	}
	if bounds.Name == "" {
		bounds = unbounded()
	}
	d, err := bounds.terms([32]byte(resp.Object), i.root.Epoch(), f.self.now()).Sign(f.self.mesh, authority)
	if err != nil {
		return err
	}
	req := apiRequest{Op: opAppoint, Object: d.Raw()}
	for _, member := range f.registry.sortedRecords() {
		if member.Chain.Delegation.Kin(d) && i.carries(member.Chain) {
			req.Carried = append(req.Carried, new(member.Chain.Key())[:]...)
		}
	}
	f.decided(EventIssuer, c.Gateway, c.Site, "appointed here")
	if _, err := f.api.ask(ctx, id, req); err != nil {
		return fmt.Errorf("%s may not be an issuer yet: %w", c.Gateway, err)
	}
	return nil
}

func (t *Trust) answerCandidate(_ context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	if err := t.fellows.fromIssuer(from, req.Op); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.candidate == nil { // else another who asks would spoil an appointment
		t.candidate = newSigningKey()
	}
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
	kept := slices.DeleteFunc(f.registry.book.All(), func(r *record.Record) bool { return !bytes.Contains(req.Carried, new(r.Chain.Key())[:]) })
	if err := t.become(ctx, t.candidate, d, kept, f.registry.nameOf(from)); err != nil {
		f.count("api.refused")
		return err
	}
	t.candidate = nil
	defer f.pull(ctx)
	return t.tell(ctx, from)
}

// become makes this gateway an issuer with a key. One that is an issuer keeps its ledger.
func (t *Trust) become(ctx context.Context, key ed25519.PrivateKey, d *trust.Delegation, kept []*record.Record, by string) error {
	f := t.fellows
	i := &issuer{store: f.self.store, root: f.self.root, key: key, delegation: d, ledgerHold: &ledgerHold{ledger: newLedger()}}
	if key == nil || d.Key != publicOf(key) {
		return fmt.Errorf("this is no delegation for this gateway: %w", errOtherKey)
	}
	if i.ledger.carry(d, kept); d.Epoch != i.root.Epoch() || i.root.VerifyDelegation(d) != nil || !i.vouchesLocked(*f.self.current.Load()) {
		return errors.New("this is no delegation of the authority that has certified this gateway")
	}
	if before := f.issuer(); before != nil {
		i.ledgerHold = before.ledgerHold
	}
	if err := t.store(i); err != nil {
		return err
	}
	f.install(i)
	c := f.self.certificate()
	f.decided(EventIssuer, c.Gateway, c.Site, "appointed by %s", by)
	if err := f.renew(ctx); err != nil && f.outdated() { // else the upkeep was faster
		return err
	}
	return nil
}

// store writes what a new issuer is, and more, in one step.
func (t *Trust) store(i *issuer, more ...stateFile) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	ledger, err := json.Marshal(i.ledger)
	if err != nil {
		return err
	}
	t.fellows.self.renewal.Lock()
	defer t.fellows.self.renewal.Unlock()
	return saveTogether(i.store, append(more, stateFile{ledgerFile, ledger}, stateFile{fileIssuing, i.delegation.Raw()}, keyFile(fileIssuer, i.key.Seed()))...)
}
