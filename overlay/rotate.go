package overlay

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync/atomic"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// fileNextIdentity is kept until its certificate is stored: the answer of an issuer may get lost.
const fileNextIdentity = "next-identity.key"

// ErrRotated is what a mesh ends with after Trust.Rotate. Open it again at once.
var ErrRotated = errors.New("this gateway has new keys")

// rotation is the end of a run whose keys are the old ones.
type rotation struct {
	done   chan struct{}          // capacity 1
	record atomic.Pointer[[]byte] // of the next run, for the others to know before it begins
}

// Rotate gives this gateway new keys: identity, link and WireGuard. Its ID and overlay address
// change with them, and tickets that it has made are void; name, site and prefixes stay. An issuer
// must answer. Then the mesh ends with ErrRotated.
func (t *Trust) Rotate(ctx context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, self := t.fellows, t.fellows.self
	if ended(t.stopped) != nil || t.rotation.record.Load() != nil {
		return ErrClosed
	}
	k, err := nextKeys(self.store)
	if err != nil {
		return err
	}
	chain, err := t.certifyNext(ctx, k.identity)
	if err != nil {
		return err
	}
	c, last := chain.Certificate, *self.current.Load()
	own, ok := f.registry.book.Get(self.id)
	if !ok {
		return ErrClosed
	}
	next := *own
	next.Chain, next.Sequence, next.IssuerProof = chain, 1, nil
	next.Link, next.WireGuard = trust.ExchangeKey(k.link.PublicKey().Bytes()), trust.ExchangeKey(k.wireguard.PublicKey().Bytes())
	if self.root.VerifyChain(chain, self.now()) != nil || c.Identity != publicOf(k.identity) || c.Gateway != last.Certificate.Gateway || !next.Supersedes(own) {
		return errors.New("the issuer has certified something else than the new key")
	}
	raw, err := next.Sign(self.mesh, k.identity)
	sequence, unwritten := json.Marshal(storedSequence{c.Generation, next.Sequence + 1})
	if err := errors.Join(err, unwritten); err != nil {
		return err
	}
	if err := self.retire(append(k.files(), stateFile{fileSequence, sequence}, stateFile{fileDelegation, chain.Delegation.Raw()}, stateFile{fileCertificate, c.Raw()})); err != nil {
		return err
	}
	f.decided(EventRotated, c.Gateway, c.Site, "%s is %s now", self.id.Short(), trust.IDOf(self.mesh, c.Identity).Short())
	t.rotation.record.Store(&raw)
	defer wake(t.rotation.done)
	return self.store.Delete(fileNextIdentity)
}

func nextKeys(store Store) (keys, error) {
	k, err := newKeys()
	if err != nil {
		return k, err
	}
	before, err := loadSigningKey(store, fileNextIdentity)
	if now, _ := loadSigningKey(store, fileIdentity); errors.Is(err, fs.ErrNotExist) || err == nil && before.Equal(now) {
		return k, saveFiles(store, keyFile(fileNextIdentity, k.identity.Seed()))
	}
	k.identity = before
	return k, err
}

func (t *Trust) certifyNext(ctx context.Context, identity ed25519.PrivateKey) (chain trust.Chain, err error) {
	f := t.fellows
	i := f.issuer()
	if i == nil {
		proof := append(new(publicOf(identity))[:], ed25519.Sign(identity, trust.RotationProof(f.self.mesh, f.self.certificate().Identity))...)
		err = f.atAnIssuer(func(id GatewayID) (err error) {
			chain, err = f.fetch(ctx, id, apiRequest{Op: opRotate, Object: proof})
			return err
		})
		return chain, err
	}
	for _, r := range f.registry.sortedRecords() {
		if f.registry.kin(r) && r.Capabilities&record.Recovers == 0 {
			return chain, fmt.Errorf("the version of %s knows its issuer by the old key alone: upgrade it first", r.Chain.Certificate.Gateway)
		}
	}
	if err := i.release(nil, slices.DeleteFunc(i.tickets(), func(t TicketStatus) bool { return !t.Used.IsZero() })); err != nil {
		return chain, err
	}
	return i.renewAs(*f.self.current.Load(), publicOf(identity), f.self.now())
}

func (r *rotation) run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-r.done:
		return ErrRotated
	}
}
