package state_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestClockThatResetsAfterARenewalDoesNotAddTheUptime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := statetest.NewCA().Gateway("gw", "one")
		_, store := g.Identity()
		var behind time.Duration
		self := statetest.Must(state.Load(store, func() time.Time { return time.Now().Add(-behind) }))
		time.Sleep(20 * 24 * time.Hour) // virtual
		next := g.Renew()
		if err := self.Adopt(next.Delegation.Raw(), next.Certificate.Raw()); err != nil {
			t.Fatal(err)
		}
		behind = 40 * 24 * time.Hour
		if got := self.Now(); got.After(time.Now()) || got.Before(next.Certificate.NotBefore) {
			t.Errorf("now is %v, want it between %v and %v", got, next.Certificate.NotBefore, time.Now())
		}
	})
}

// A new issuer must recover from a clock that was ahead without a restart.
func TestCertificateOfANewIssuingKeyCountsAsSelfIssued(t *testing.T) {
	root := statetest.NewCA()
	g := root.Gateway("gw", "one")
	self, _ := g.Identity()
	before, next := self.SelfIssued(), g.Renew()
	if err := self.Store.Save(state.FileIssuing, root.Delegation.Raw()); err != nil {
		t.Fatal(err)
	}
	if err := self.Adopt(next.Delegation.Raw(), next.Certificate.Raw()); err != nil || before || !self.SelfIssued() {
		t.Errorf("error %v; self-issued %v before and %v after the renewal, want false and true", err, before, self.SelfIssued())
	}
}
