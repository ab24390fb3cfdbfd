package core_test

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func (w *world) restoreFrom(i int, backup *core.MemStore) {
	w.lose(i)
	w.stores[i] = backup
	w.start(i)
	time.Sleep(3 * time.Minute) // virtual
}

// The certificates in the mesh are newer than the restored ledger.
func TestRestoredIssuerDoesNotGiveAReleasedPrefixBack(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		backup := w.stores[0].Clone()
		w.mustWiden("gw-site2", "10.22.0.0/16")
		_, err := w.issuer(0).Narrow(t.Context(), "gw-site2", mustPrefixes(t, "10.2.0.0/16"))
		w.must(err)
		time.Sleep(10 * time.Second) // virtual
		w.letIn(0, "heir", "", "10.2.0.0/16")
		w.routesTo("10.2.0.0/16", "gw-heir", 0, 1, 3)
		w.restoreFrom(0, backup)
		for _, i := range []int{0, 1, 3} {
			if got := carrier(w.meshes[i], "10.2.0.0/16"); got != "gw-heir" {
				t.Errorf("gateway %d sends the packets for the heir to %q", i, got)
			}
		}
	})
}

func TestRestoredIssuerRenewsWhoGotNewKeysSince(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		backup := w.stores[0].Clone()
		w.rotate(2)
		w.lose(3)
		replaced := w.letIn(0, "site3", "gw-site3", "10.3.0.0/16")
		time.Sleep(2 * time.Minute) // virtual
		w.restoreFrom(0, backup)
		w.sleepUntil(time.Now().Add(20 * day))
		w.startAll(0, 1, 2, replaced)
		time.Sleep(5 * time.Minute) // virtual
		for _, i := range []int{1, 2, replaced} {
			if s := w.meshes[i].Status(); time.Until(s.Self.NotAfter) < 395*day {
				t.Errorf("%s is not renewed: %q", s.Self.Gateway, s.Warnings)
			}
		}
	})
}

// Peers keep the cancellation, and tell the restored issuer.
func TestCancelledTicketStaysVoidAfterARestore(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		ticket := w.mustTicket(core.TicketRequest{Site: "leaked", Prefixes: mustPrefixes(t, "10.9.0.0/16")})
		backup := w.stores[0].Clone()
		for _, open := range w.issuer(0).Tickets() {
			if open.Site == "leaked" {
				_, err := w.issuer(0).Cancel(open.ID)
				w.must(err)
			}
		}
		w.restoreFrom(0, backup)
		if _, err := w.join(joiner, new(core.MemStore), ticket); err == nil {
			t.Error("the cancelled ticket made a gateway")
		}
	})
}

// The revocation has expired, and the only issuer has lost the tombstone. The other gateways still know.
func TestRemovalOutlastsARestoreAfterItsRevocationHasExpired(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		backup := w.stores[0].Clone()
		w.lose(3)
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		time.Sleep(10 * time.Second) // virtual: all hear of it
		w.sleepUntil(time.Now().Add(406 * day))
		w.stores[0] = backup
		for i := range 3 {
			w.start(i)
		}
		w.routesTo("10.2.0.0/16", "gw-site2", 0, 1)
		w.start(3)
		time.Sleep(100 * time.Second) // virtual: it asks for a renewal
		if end := w.meshes[3].Status().Self.NotAfter; end.After(time.Now()) {
			t.Errorf("the removed gateway was renewed until %v", end)
		}
		w.routesTo("10.3.0.0/16", "", 0, 1, 2)
		if members := w.issuer(0).Members(); len(members) != 3 {
			t.Errorf("members %v, want 3", members)
		}
	})
}

// Its peers have a later certificate of its old key than the backup.
func TestRestoredIssuerRotatesItsKeysRightAfterItsStart(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		backup := w.stores[0].Clone()
		w.mustWiden("gw-site0", "10.20.0.0/16")
		w.mustWiden("gw-site0", "10.21.0.0/16")
		time.Sleep(10 * time.Second) // virtual
		w.lose(0)
		w.stores[0] = backup
		w.start(0)
		w.rotate(0)
		time.Sleep(time.Minute) // virtual
		if s := w.meshes[0].Status(); s.Self.Excluded != "" {
			t.Errorf("it was %s: %q", s.Self.Excluded, s.Warnings)
		}
	})
}
