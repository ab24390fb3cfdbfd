package core_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// withSecret has four gateways, and the recovery secret of their mesh.
func withSecret(t *testing.T, f func(*testing.T, *world, core.Secret)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, stores: []*core.MemStore{{}}, meshes: make([]*core.Mesh, 1)}
		w.network = overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		defer w.stop()
		founded, err := core.Init(w.stores[0], core.InitRequest{Mesh: "test", Site: "site0", Prefixes: mustPrefixes(t, "10.0.0.0/16")})
		w.must(err)
		w.start(0)
		for i := 1; i < 4; i++ {
			w.letIn(0, fmt.Sprint("site", i), "", fmt.Sprintf("10.%d.0.0/16", i))
		}
		w.mustConverge(4, time.Minute)
		f(t, w, founded.Recovery)
	})
}

func (w *world) planned(i int, req core.RecoverRequest) core.RecoverRequest {
	w.t.Helper()
	plan, err := w.meshes[i].Trust().Recover(w.t.Context(), req)
	w.must(err)
	req.Plan, req.Next = plan.Plan, core.NewRecoverySecret()
	return req
}

func (w *world) mustRecover(i int, req core.RecoverRequest, behind ...string) core.Secret {
	w.t.Helper()
	req = w.planned(i, req)
	if done, err := w.meshes[i].Trust().Recover(w.t.Context(), req); err != nil || !slices.Equal(done.Behind, behind) {
		w.t.Fatalf("recover: %v; behind are %v, want %v", err, done.Behind, behind)
	}
	return req.Next
}

func TestRecoveryAfterALossTakesAlongWhoWasAway(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.lose(0)
		w.lose(3)
		next := w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}}, "gw-site3")
		for wrong, want := range map[core.Secret]string{secret: "it was used", core.NewRecoverySecret(): "mistyped", {}: "want 43"} {
			if _, err := w.meshes[2].Trust().Recover(t.Context(), core.RecoverRequest{Secret: wrong}); !errors.Is(err, core.ErrRecoverySecret) ||
				!strings.Contains(err.Error(), want) {
				t.Errorf("%v, want %q", err, want)
			}
		}
		w.must(w.meshes[1].Trust().AddIssuer(t.Context(), "gw-site2"))
		w.sleepUntil(time.Now().Add(5 * day))
		w.startAll(2, 3)
		w.until(time.Minute, "it follows", func() bool { return w.audited(3, core.EventCertified, "by gw-site2") })
		w.startAll(1)
		w.mustRecover(3, core.RecoverRequest{Secret: next})
		if w.meshes[1].Status().Self.Issuer {
			t.Error("an issuer of the replaced authority goes on")
		}
		w.restart(1)
		w.letIn(3, "new", "", "10.0.0.0/16")
		w.routesTo("10.0.0.0/16", "gw-new", 1, 2, 3)
	})
}

// The thief runs the founder, and lets in one gateway that the recovery has not seen.
func TestRecoveryCarriesOverNothingOfAThief(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, stolen := range []bool{false, true} {
		withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
			events := w.meshes[2].Watch(t.Context())
			w.network.Partition([]netip.Addr{underlay(0), underlay(4)})
			accomplice := w.letIn(0, "accomplice", "", "10.66.0.0/16")
			w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}, Stolen: stolen})
			w.network.Heal()
			cfg := w.config(accomplice)
			cfg.Seeds = []netip.AddrPort{endpoint(1)}
			w.lose(accomplice)
			var err error
			w.meshes[accomplice], err = core.Open(t.Context(), cfg)
			w.must(err)
			w.until(3*time.Minute, "a refusal", func() bool {
				return slices.ContainsFunc(w.meshes[1].Trust().Events(time.Time{}),
					func(e core.Event) bool { return e.Kind == core.EventRefused && e.Gateway == "gw-accomplice" })
			})
			time.Sleep(30 * time.Second) // virtual
			if w.audited(accomplice, core.EventCertified, "") || carrier(w.meshes[2], "10.0.0.0/16") != "" || stolen &&
				carrier(w.meshes[2], "10.66.0.0/16") != "" {
				t.Errorf("stolen %v: the thief is in: %s", stolen, picture(w.meshes[2]))
			}
			for len(events) > 0 {
				if e := <-events; (e.Kind == core.EventRouteRemoved || e.Kind == core.EventPeerDown) && (e.Site == "site1" || e.Site == "site3") {
					t.Errorf("stolen %v: a break: %+v", stolen, e)
				}
			}
		})
	}
}

func TestRecoveryVouchesOnlyForThoseWhoWereShown(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		req := w.planned(1, core.RecoverRequest{Secret: secret})
		w.letIn(0, "slipped", "", "10.66.0.0/16")
		w.mustConverge(5, time.Minute)
		if _, err := w.meshes[1].Trust().Recover(t.Context(), req); err == nil || w.meshes[1].Status().Self.Issuer {
			t.Errorf("recovered: %v", err)
		}
	})
}

func TestUsedSecretDoesNotTakeTheMeshBack(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.network.Partition([]netip.Addr{underlay(3)})
		w.mustRecover(1, core.RecoverRequest{Secret: secret}, "gw-site3")
		w.mustRecover(3, core.RecoverRequest{Secret: secret}, "gw-site0", "gw-site1", "gw-site2")
		w.network.Heal()
		w.until(3*time.Minute, "a refusal", func() bool { return w.audited(2, core.EventRefused, "made another one") })
		if got := w.meshes[2].Status().Self.Issuers; !slices.Equal(got, []string{"gw-site1"}) {
			t.Errorf("issuers: %v", got)
		}
	})
}

func TestRecoveryThatIsCutOffEndsAtTheNextStart(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, file := range []string{"epochs", "issuer.key", "certificate"} {
		withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
			w.lose(1)
			cfg := w.config(1)
			cfg.Store = withoutFile{w.stores[1], file}
			var err error
			w.meshes[1], err = core.Open(t.Context(), cfg)
			w.must(err)
			if _, err := w.meshes[1].Trust().Recover(t.Context(), w.planned(1, core.RecoverRequest{Secret: secret})); err == nil {
				t.Errorf("no error without %s", file)
			}
			w.restart(1)
			w.until(2*time.Minute, file+": others follow", func() bool { return w.audited(2, core.EventCertified, "by gw-site1") })
		})
	}
}

type withoutFile struct {
	core.Store
	name string
}

func (s withoutFile) Save(name string, b []byte) error {
	if name == s.name {
		return errors.New("the disk is gone")
	}
	return s.Store.Save(name, b)
}

// The recovery would keep the old identity, and the next run has the new one: the mesh would have no issuer.
func TestRecoveryIsRefusedBetweenAKeyRotationAndTheRestart(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		req := w.planned(1, core.RecoverRequest{Secret: secret})
		w.must(w.meshes[1].Trust().Rotate(t.Context()))
		if _, err := w.meshes[1].Trust().Recover(t.Context(), req); !errors.Is(err, core.ErrClosed) ||
			errors.Is(err, core.ErrRecoveryUnfinished) {
			t.Errorf("got %v, want %v", err, core.ErrClosed)
		}
		if err := w.meshes[1].Close(); !errors.Is(err, core.ErrRotated) {
			w.must(err)
		}
		w.meshes[1] = nil
	})
}
