package overlay

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Operations of the peer API.
const (
	opLedger = "ledger" // between issuers
	opLeave  = "leave"  // to an issuer
)

// fellows keeps the ledger of this gateway equal to those of the other issuers, and follows
// changes of who these are.
type fellows struct {
	*courier
	lifetime time.Duration
	stale    chan struct{} // capacity 1: issuers, their ledgers or revocations may have changed
	news     atomic.Bool   // the others should look at this ledger
	merged   sync.Map      // hash of the last extract of each fellow

	mu      sync.Mutex // guards leaving
	leaving [][]byte   // revocations that are stored, and heeded once their gateways have the answer
}

// install makes this gateway an issuer.
func (f *fellows) install(i *issuer) {
	i.records, i.revoked, i.lifetime = f.registry.book.All, f.registry.revocations.Revoked, f.lifetime
	i.refused = func(why string) { f.refused("", "%s", why) }
	i.redeemed = func(gateway, site string) {
		f.log.Info("ticket redeemed", "peer", gateway, "site", site)
		f.events.emit(Event{Kind: EventRedeemed, Gateway: gateway, Site: site})
		f.changed()
	}
	i.root.Issue(i.delegation)
	f.merged.Clear()
	f.self.issuing.Store(&i.key)
	f.issuing.Store(i)
}

func (f *fellows) changed() {
	f.news.Store(true)
	wake(f.stale)
}

func (f *fellows) run(ctx context.Context) error {
	for again := time.Second; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-f.stale:
			again = time.Second
		case <-time.After(again):
			again = min(2*again, upkeepInterval)
		}
		f.mu.Lock()
		leaving := f.leaving
		f.leaving = nil
		f.mu.Unlock()
		if len(leaving) > 0 {
			sleep(ctx, time.Second)
			f.registry.heedRevocations(leaving)
		}
		if f.outdated() {
			f.renewIfDue(ctx)
		} else {
			again = upkeepInterval
		}
		f.pull(ctx)
		sleep(ctx, fellowPause)
	}
}

// fellowPause lets many changes share a round.
const fellowPause = 200 * time.Millisecond

// pull takes in the ledgers of the fellows that answer. Nothing waits for the others: what is
// given away twice meanwhile gets its verdict later.
func (f *fellows) pull(ctx context.Context) {
	i := f.issuer()
	if i == nil {
		return
	}
	text := ""
	if err := f.sweep(i); err != nil {
		text = fmt.Sprintf("names and prefixes of removed gateways are not free: %v", err)
	}
	f.warn("ledger", text)
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	back := f.news.Swap(false)
	for _, r := range f.registry.issuers() {
		if r.ID == f.self.id || !f.answers(r.ID) {
			continue
		}
		wg.Go(func() {
			if err := f.pullFrom(ctx, i, r.ID, back); err != nil {
				f.count("ledger.failed")
				f.log.Debug("ledger of another issuer not taken", "peer", r.Chain.Certificate.Gateway, "err", err)
			}
		})
	}
}

func (f *fellows) pullFrom(ctx context.Context, i *issuer, id GatewayID, back bool) error {
	last, _ := f.merged.LoadOrStore(id, []byte(nil))
	resp, err := f.api.ask(ctx, id, apiRequest{Op: opLedger, Object: last.([]byte), Back: back})
	if err != nil || resp.Ledger == nil {
		return err
	}
	verdicts, err := i.merge(id, resp.Ledger)
	if err != nil {
		return err
	}
	for _, e := range verdicts {
		f.log.Warn("gateway name went to another machine", "peer", e.Gateway, "err", e.Text)
		f.events.emit(e)
	}
	sum := sha256.Sum256(resp.Ledger)
	f.merged.Store(id, sum[:])
	return nil
}

// sweep frees what removed gateways had. One that was renewed here before its removal was known
// is revoked again, for as long as that certificate lasts.
func (f *fellows) sweep(i *issuer) error {
	members := i.thrownOut()
	if len(members) == 0 || i.isRevoked(f.self.certificate().Identity) {
		return nil
	}
	for _, m := range members {
		if f.registry.revocations.Outlasts(i.delegation, m.identity, m.NotAfter) {
			continue
		}
		raw, err := i.revocation(m, f.self.now())
		if err == nil {
			err = f.registry.mergeRevocations([][]byte{raw})
		}
		if err != nil {
			return err
		}
	}
	return i.release(members, nil)
}

// fromIssuer refuses everybody who has not shown an issuing key. The authority may be at another
// organisation; the ledger is for the own one.
func (f *fellows) fromIssuer(id GatewayID, op string) error {
	if r, ok := f.registry.book.Get(id); ok && f.registry.issuesAny(r) && (op != opLedger || f.registry.kin(r)) {
		return nil
	}
	f.count("api.refused")
	f.refused(f.registry.nameOf(id), "it is not known as an issuer, and asked for %q", op)
	return errors.New("only an issuer may ask that")
}

func (f *fellows) answerLedger(_ context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	i := f.issuer()
	if i == nil {
		return ErrNotIssuer
	}
	if err := f.fromIssuer(from, req.Op); err != nil {
		return err
	}
	if req.Back {
		wake(f.stale)
	}
	raw, err := i.extract(f.self.now())
	if sum := sha256.Sum256(raw); !bytes.Equal(sum[:], req.Object) {
		resp.Ledger = raw
	}
	return err
}

// answerLeave removes the gateway that asks.
func (f *fellows) answerLeave(_ context.Context, from GatewayID, _ apiRequest, resp *apiResponse) (err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := f.issuer()
	if i == nil {
		return ErrNotIssuer
	}
	r, ok := f.registry.book.Get(from)
	if !ok || f.registry.revocations.Revoked(r.Chain) || !r.Chain.Delegation.Kin(i.delegation) {
		return ErrUnknownGateway
	}
	c := r.Chain.Certificate
	if resp.Object, err = i.revocation(Member{identity: c.Identity, NotAfter: c.NotAfter}, f.self.now()); err != nil {
		return err
	}
	fresh, err := f.registry.storeRevocations([][]byte{resp.Object})
	if len(fresh) == 0 {
		return errors.Join(err, errRemovalQuota)
	}
	f.leaving = append(f.leaving, fresh...)
	f.decided(EventRemoved, c.Gateway, c.Site, "it has left")
	wake(f.stale)
	return err
}

func (f *fellows) leave(ctx context.Context) error {
	if !f.registry.revocations.Revoked(*f.self.current.Load()) {
		err := f.atAnIssuer(func(id GatewayID) error {
			ctx, cancel := context.WithTimeout(ctx, apiTimeout)
			defer cancel()
			resp, err := f.api.ask(ctx, id, apiRequest{Op: opLeave})
			if err != nil {
				return err
			}
			return f.registry.mergeRevocations([][]byte{resp.Object})
		})
		if err != nil {
			return err
		}
	}
	f.issuing.Store(nil)
	f.self.issuing.Store(nil)
	return f.self.store.Delete(fileIssuer)
}
