package overlay_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// onADiskThatFills starts a gateway again on a disk that the test can fill.
func (w *world) onADiskThatFills(i int) *fullDisk {
	w.t.Helper()
	w.lose(i)
	cfg, disk := w.config(i), &fullDisk{MemStore: w.stores[i]}
	cfg.Store = disk
	var err error
	w.meshes[i], err = overlay.Open(w.t.Context(), cfg)
	w.must(err)
	w.startAll()
	return disk
}

func TestGatewayWhoseDiskWasFullDuringARecoveryStartsAgain(t *testing.T) {
	withSecret(t, func(t *testing.T, w *world, secret overlay.Secret) {
		disk := w.onADiskThatFills(2)
		disk.full.Store(true)
		w.mustRecover(0, overlay.RecoverRequest{Secret: secret, KeepIssuers: true}, "gw-site2") // meshd rotate authority
		disk.full.Store(false)
		w.until(3*time.Minute, "it follows", func() bool { return w.audited(2, overlay.EventCertified, "by gw-site0") })
		time.Sleep(10 * time.Minute) // virtual
		t.Logf("warnings before the restart: %q", w.meshes[2].Status().Warnings)
		w.lose(2)
		m, err := overlay.Open(t.Context(), w.config(2))
		if w.meshes[2] = m; err != nil {
			t.Errorf("it does not start any more: %v", err)
		}
	})
}

func TestRevocationReceivedWithAFullDiskSurvivesARestart(t *testing.T) {
	withSecret(t, func(t *testing.T, w *world, _ overlay.Secret) {
		disk := w.onADiskThatFills(2)
		disk.full.Store(true)
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		w.routesTo("10.3.0.0/16", "", 2)
		disk.full.Store(false)
		time.Sleep(10 * time.Minute) // virtual
		w.network.Partition([]netip.Addr{underlay(2), underlay(3)})
		w.restart(2)
		time.Sleep(2 * time.Minute) // virtual
		if got := carrier(w.meshes[2], "10.3.0.0/16"); got != "" {
			t.Errorf("it routes to %s again", got)
		}
	})
}

// docs/security.md: "A ticket is good for one gateway … once".
func TestTicketRedeemedWithAFullDiskIsGoodOnce(t *testing.T) {
	withSecret(t, func(t *testing.T, w *world, _ overlay.Secret) {
		disk := w.onADiskThatFills(0)
		ticket, first := w.mustTicket(overlay.TicketRequest{Site: "new", Prefixes: mustPrefixes(t, "10.9.0.0/16")}), new(overlay.MemStore)
		disk.full.Store(true)
		defer disk.full.Store(false) // for Close
		_, err := w.join(joiner, first, ticket)
		t.Logf("first try: %v", err)
		a, err := w.join(joiner, first, ticket)
		if err != nil {
			return // nothing has left the issuer
		}
		t.Error("the second try got a certificate that is in no ledger on disk")
		disk.full.Store(false)
		time.Sleep(time.Minute) // virtual
		w.restart(0)
		w.startAll()
		if b, err := w.join(joiner+1, new(overlay.MemStore), ticket); err == nil {
			t.Errorf("one ticket made %s and %s", a.GatewayID.Short(), b.GatewayID.Short())
		}
	})
}
