package core_test

import (
	"crypto/rand"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// onADiskThatFills starts a gateway again on a disk that the test can fill.
func (w *world) onADiskThatFills(i int) *fullDisk {
	w.t.Helper()
	w.lose(i)
	cfg, disk := w.config(i), &fullDisk{MemStore: w.stores[i]}
	cfg.Store = disk
	var err error
	w.meshes[i], err = core.Open(w.t.Context(), cfg)
	w.must(err)
	w.startAll()
	return disk
}

func TestGatewayWhoseDiskWasFullDuringARecoveryStartsAgain(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		disk := w.onADiskThatFills(2)
		disk.full.Store(true)
		w.mustRecover(0, core.RecoverRequest{Secret: secret, KeepIssuers: true}) // meshd rotate authority
		disk.full.Store(false)
		w.until(3*time.Minute, "it follows", func() bool { return w.audited(2, core.EventCertified, "by gw-site0") })
		time.Sleep(10 * time.Minute) // virtual
		t.Logf("warnings before the restart: %q", w.meshes[2].Status().Warnings)
		w.lose(2)
		m, err := core.Open(t.Context(), w.config(2))
		if w.meshes[2] = m; err != nil {
			t.Errorf("it does not start any more: %v", err)
		}
	})
}

func TestRevocationReceivedWithAFullDiskSurvivesARestart(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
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

// No certificate leaves the issuer before its ledger is on disk.
func TestTicketRedeemedWithAFullDiskIsGoodOnce(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		disk := w.onADiskThatFills(0)
		ticket, first := w.mustTicket(core.TicketRequest{Site: "new", Prefixes: mustPrefixes(t, "10.9.0.0/16")}), new(core.MemStore)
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
		if b, err := w.join(joiner+1, new(core.MemStore), ticket); err == nil {
			t.Errorf("one ticket made %s and %s", a.GatewayID.Short(), b.GatewayID.Short())
		}
	})
}

func TestGatewayStartsOnAFullDisk(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		for _, i := range []int{0, 0, 2} {
			w.lose(i)
			cfg, disk := w.config(i), &fullDisk{MemStore: w.stores[i]}
			cfg.Store = disk
			disk.full.Store(true)
			var err error
			w.meshes[i], err = core.Open(t.Context(), cfg)
			w.must(err)
			w.startAll()
			w.warns(i, "no space left")
			_ = w.meshes[i].Close() // it cannot save
			w.startAll(i)
		}
	})
}

// The disk takes the commit of the recovery and nothing after it.
func TestKilledRecoveryAfterATheftKeepsMembersAndRevokesTheRest(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.lose(3)
		w.lose(1)
		cfg, disk := w.config(1), &fullAfter{fullDisk{MemStore: w.stores[1]}, "pending.key"}
		cfg.Store = disk
		var err error
		w.meshes[1], err = core.Open(t.Context(), cfg)
		w.must(err)
		w.routesTo("10.2.0.0/16", "gw-site2", 1)
		req := w.planned(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}, Stolen: true})
		if _, err := w.meshes[1].Trust().Recover(t.Context(), req); !errors.Is(err, core.ErrRecoveryUnfinished) {
			t.Errorf("got %v, want %v", err, core.ErrRecoveryUnfinished)
		}
		_ = w.meshes[1].Close() // it cannot save
		w.start(1)
		w.routesTo("10.0.0.0/16", "", 1, 2)
		w.until(2*time.Minute, "the old keys are revoked", func() bool { return peerStatus(w.meshes[2], "gw-site3").State == core.PeerRevoked })
		w.routesTo("10.2.0.0/16", "gw-site2", 1)
		w.planned(1, core.RecoverRequest{Secret: req.Next})
	})
}

// The disk takes the tombstone, and not the revocation.
func TestIssuerStartsWithTheRevocationsOfItsTombstones(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		w.lose(0)
		cfg, disk := w.config(0), &fullAfter{fullDisk{MemStore: w.stores[0]}, "issuer.ledger"}
		cfg.Store = disk
		var err error
		w.meshes[0], err = core.Open(t.Context(), cfg)
		w.must(err)
		time.Sleep(time.Minute) // virtual
		disk.full.Store(false)
		_, err = w.issuer(0).Remove("site3")
		w.must(err)
		_ = w.meshes[0].Close() // it cannot save
		w.meshes[0], err = core.Open(t.Context(), w.config(0))
		w.must(err)
		if p := peerStatus(w.meshes[0], "gw-site3"); p.State != core.PeerRevoked {
			t.Errorf("right after Open the removed gateway is %q", p.State)
		}
	})
}

// fullAfter is a disk that is full once a file is stored.
type fullAfter struct {
	fullDisk
	name string
}

func (s *fullAfter) Save(name string, b []byte) error {
	err := s.fullDisk.Save(name, b)
	if name == s.name {
		s.full.Store(true)
	}
	return err
}

func TestDeletedKeyLeavesNoTemporaryFile(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"authority.key", ".authority.key." + rand.Text(), ".authority.key.123", ".authority.key.bak"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	err := core.OpenDir(dir).Delete("authority.key")
	if left, _ := os.ReadDir(dir); err != nil || len(left) != 1 || left[0].Name() != ".authority.key.bak" {
		t.Errorf("%v; left are %v, want only the operator's file", err, left)
	}
}
