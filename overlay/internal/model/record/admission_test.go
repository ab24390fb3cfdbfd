package record

import (
	"fmt"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// revokedIdentities is a Revocations.
type revokedIdentities map[trust.IdentityKey]bool

func (s revokedIdentities) Revoked(ch trust.Chain) bool { return s[ch.Certificate.Identity] }

func TestFullBookDropsRevokedAndStoppedGatewaysButNoRunningOne(t *testing.T) {
	w, revoked := newWorld(t), revokedIdentities{}
	b, first := NewBook(w.root, noSelf), w.newGateway(t, 1)
	b.SetRevocations(revoked)
	r := first.recordAt(t, first.sign(t, 1))
	for n := range MaxPerDelegation { // unsigned, which saves seconds
		c := certificate(0)
		c.Gateway, c.Identity = fmt.Sprint("job-", n), trust.IdentityKey{1, byte(n >> 8), byte(n)}
		job := &Record{ID: trust.GatewayID(c.Identity[:16]), Chain: trust.Chain{Delegation: r.Chain.Delegation, Certificate: &c}, sum: c.Identity}
		b.entries[job.ID] = &entry{running: true}
		b.putLocked(b.entries[job.ID], job)
	}
	if id, ok := b.MakeRoom(r); ok {
		t.Errorf("dropped %v, which runs", id)
	}
	stopped := trust.GatewayID{1, 0, 7}
	b.SetRunning(stopped, false)
	if id, _ := b.MakeRoom(r); id != stopped {
		t.Errorf("dropped %v, want %v", id, stopped)
	}
	mustOffer(t, b, now, Accepted, first.sign(t, 1))
	second := w.newGateway(t, 2).sign(t, 1)
	if v, _, _ := b.Offer(second, now, now); v != Refused {
		t.Errorf("in a full book: %v", v)
	}
	revoked[trust.IdentityKey{1, 0, 8}] = true
	mustOffer(t, b, now, Accepted, second)
}

func TestRevokedRecordLosesItsNameWhateverItsGeneration(t *testing.T) {
	w := newWorld(t)
	removed, successor := w.newGateway(t, 1), w.newGateway(t, 2)
	r, next := removed.recordAt(t, removed.sign(t, 1)), successor.recordAt(t, successor.sign(t, 1))
	r.Chain.Certificate.Generation = 9
	b := NewBook(w.root, noSelf)
	b.SetRevocations(revokedIdentities{r.Chain.Certificate.Identity: true})
	if !r.Supersedes(next) || b.Supersedes(r, next) || !b.Supersedes(next, r) {
		t.Error("the revoked record wins")
	}
}
