package core_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func (w *world) excluded(i int, want core.Exclusion) {
	w.t.Helper()
	w.until(3*time.Minute, "it knows that it was "+string(want), func() bool { return w.meshes[i].Status().Self.Excluded == want })
}

func TestIssuerThatWasOffCertifiesItself(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		for _, off := range []time.Duration{397 * day, 900 * day} {
			w.sleepUntil(time.Now().Add(off))
			w.start(0)
			if s := w.meshes[0].Status(); time.Until(s.Self.NotAfter) < 395*day || len(s.Warnings) > 0 {
				t.Errorf("after %v: certified until %v; warnings %q", off, s.Self.NotAfter, s.Warnings)
			}
		}
		w.start(1)
		w.warns(1, "more than a year", "meshd replace gw-site1")
		w.lose(1)
		w.letIn(0, "site1", "gw-site1", "10.1.0.0/16")
		w.routesTo("10.1.0.0/16", "gw-site1", 0)
	})
}

func TestBackupOfSeventeenDaysStarts(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(_ *testing.T, w *world, _ core.Secret) {
		w.sleepUntil(time.Now().Add(14 * day))
		issuer, member := w.stores[0].Clone(), w.stores[1].Clone()
		w.sleepUntil(time.Now().Add(17 * day))
		w.startAll(0, 1, 2)
		for i, backup := range []*core.MemStore{issuer, member} {
			w.lose(i)
			w.stores[i] = backup
			w.startAll(i)
		}
	})
}

func TestMeshThatWasOffStartsInAnyOrder(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		isCurrent := func(p core.PeerStatus) bool { return p.State != core.PeerExpired }
		for _, order := range [][]int{{0, 1, 2, 3}, {3, 2, 1, 0}, {2, 0, 3, 1}} {
			w.sleepUntil(time.Now().Add(731 * day))
			for _, i := range order {
				w.start(i)
				time.Sleep(5 * time.Second) // virtual
				if w.meshes[0] == nil && slices.ContainsFunc(w.meshes[i].Status().Peers, isCurrent) {
					t.Errorf("gateway %d has peers before an issuer runs", i)
				}
			}
			w.startAll()
		}
	})
}

func TestExpiredMemberRenewsThroughAnotherMember(t *testing.T) {
	t.Parallel()
	withSecret(t, func(_ *testing.T, w *world, _ core.Secret) {
		w.sleepUntil(time.Now().Add(466 * day))
		w.network.Cut(underlay(0), underlay(3))
		w.network.Cut(underlay(3), underlay(0))
		w.start(3)
		w.warns(3, "expired by the clock here", "no gateway of the mesh answers")
		w.start(1)
		w.warns(3, "gw-site1 reaches no issuer")
		w.start(0)
		w.routesTo("10.3.0.0/16", "gw-site3", 1)
	})
}

// As with an issuer behind a NAT, only the issuer can make the first contact.
func TestExpiredMemberRenewsAtAGatewayThatCallsIt(t *testing.T) {
	t.Parallel()
	withSecret(t, func(_ *testing.T, w *world, _ core.Secret) {
		w.sleepUntil(time.Now().Add(466 * day))
		w.must(w.stores[1].Delete("peers"))
		w.must(w.stores[1].Delete("seeds"))
		w.startAll(1, 0)
	})
}

func TestCertificateThatExpiresInAPartitionIsRenewedAfterIt(t *testing.T) {
	t.Parallel()
	withSecret(t, func(_ *testing.T, w *world, _ core.Secret) {
		w.sleepUntil(time.Now().Add(396*day + 2*time.Hour - time.Minute))
		w.network.Partition([]netip.Addr{underlay(1)})
		w.start(0)
		w.start(1)
		w.warns(1, "no gateway of the mesh answers")
		w.network.Heal()
		w.startAll()
	})
}

// Gateway 2 is an issuer too: it certifies itself under the replaced root CA before it hears of the new one.
func TestExpiredGatewaysFollowTheRootCAsThatTheyMissed(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site2"))
		w.sleepUntil(time.Now().Add(406 * day))
		w.startAll(0, 1)
		secret = w.mustRecover(0, core.RecoverRequest{Secret: secret, KeepIssuers: true}, "gw-site2", "gw-site3")
		w.lose(0)
		w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}}, "gw-site2", "gw-site3")
		w.sleepUntil(time.Now().Add(200 * day))
		w.startAll(2, 3)
		w.startAll(1)
		w.start(0)
		time.Sleep(10 * time.Second) // virtual
		w.routesTo("10.0.0.0/16", "", 1, 2, 3)
	})
}

func TestExpiredMemberRecoversAMeshWhoseIssuerIsLost(t *testing.T) {
	t.Parallel()
	withSecret(t, func(_ *testing.T, w *world, secret core.Secret) {
		w.sleepUntil(time.Now().Add(566 * day))
		w.start(1)
		w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}}, "gw-site2", "gw-site3")
		w.startAll(2, 3)
	})
}

func TestExpiredGatewayThatIsNoMemberIsRefusedAndTold(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	remove := func(w *world, _ core.Secret) {
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
	}
	replace := func(w *world, _ core.Secret) { w.letIn(0, "site3", "gw-site3", "10.3.0.0/16") }
	for name, c := range map[string]struct {
		issuer bool
		end    func(*world, core.Secret)
		want   core.Exclusion
	}{
		"removed":         {false, remove, core.ExcludedRemoved},
		"removed issuer":  {true, remove, core.ExcludedRemoved},
		"replaced":        {false, replace, core.ExcludedReplaced},
		"replaced issuer": {true, replace, core.ExcludedRemoved},
		"off during a theft": {false, func(w *world, secret core.Secret) {
			w.mustRecover(0, core.RecoverRequest{Secret: secret, Stolen: true}, "gw-site3")
		}, core.ExcludedRemoved},
	} {
		t.Run(name, func(t *testing.T) {
			withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
				if c.issuer {
					w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site3"))
				}
				id := w.meshes[3].Status().Self.ID
				w.lose(3)
				c.end(w, secret)
				time.Sleep(5 * time.Second) // virtual
				w.sleepUntil(time.Now().Add(666 * day))
				others := []int{0, 1, 2, 4}[:len(w.meshes)-1]
				w.startAll(others...)
				w.start(3)
				w.excluded(3, c.want)
				for _, i := range others {
					if slices.ContainsFunc(w.meshes[i].Status().Peers, func(p core.PeerStatus) bool { return p.ID == id && p.State != core.PeerRevoked }) {
						t.Errorf("gateway %d has it as a peer", i)
					}
				}
			})
		})
	}
}

// The record of a revoked gateway outlives its revocation on the disk of a gateway that is off.
func TestRecoveryAfterALongPauseKeepsNoRemovedGateway(t *testing.T) {
	t.Parallel()
	withSecret(t, func(_ *testing.T, w *world, secret core.Secret) {
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		w.routesTo("10.3.0.0/16", "", 1)
		w.sleepUntil(time.Now().Add(466 * day))
		w.start(1)
		w.mustRecover(1, core.RecoverRequest{Secret: secret}, "gw-site0", "gw-site2")
	})
}
