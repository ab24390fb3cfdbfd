package core_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestGatewayThatJoinedBeforeThePolicyLetsNobodyInUntilItHasIt(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, joinsFirst := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 1, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
			defer w.stop()
			o, first := w.kyoto()
			kyoto, late := w.oneMore(), w.oneMore()
			_, err := core.Join(t.Context(), w.stores[kyoto],
				w.mustTicket(core.TicketRequest{Site: o.Name, SitePrefix: o.SitePrefix, Prefixes: o.Ranges}),
				core.JoinOptions{ListenPacket: w.config(kyoto).ListenPacket, First: first})
			w.must(err)
			w.start(kyoto)
			w.openUp(0)
			w.openUp(kyoto)
			w.startAll()
			for _, joins := range []bool{joinsFirst, !joinsFirst} {
				if joins {
					_, err = w.join(late, w.stores[late], w.mustTicket(core.TicketRequest{Site: "late", Prefixes: mustPrefixes(t, "10.9.0.0/16")}))
					w.must(err)
				} else {
					w.mustPolice(0, "deny from any to any")
					time.Sleep(10 * time.Second) // virtual: all have the issuer's record
				}
			}
			w.lose(0)
			cfg := w.config(late)
			cfg.Seeds = []netip.AddrPort{endpoint(kyoto)}
			w.meshes[late], err = core.Open(t.Context(), cfg)
			w.must(err)
			time.Sleep(10 * time.Minute) // virtual
			if w.admits(late, kyoto) {
				t.Errorf("joined before the policy %v: warnings %q", joinsFirst, w.meshes[late].Status().Warnings)
			}
		})
	}
}

func TestRecoveryKeepsTheNewestPolicy(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		const tight = "deny from any to any"
		w.mustPolice(0, "allow from any to any tcp 22\n"+tight)
		w.network.Partition([]netip.Addr{underlay(1)})
		w.must(w.meshes[0].Trust().SetPolicy(tight))
		time.Sleep(time.Minute) // virtual
		w.lose(0)
		w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}}, "gw-site2", "gw-site3")
		if got := w.meshes[2].Trust().Policy().Text; got != tight {
			t.Fatalf("before: %q", got)
		}
		w.network.Heal()
		time.Sleep(5 * time.Minute) // virtual
		if got := w.meshes[2].Trust().Policy().Text; got != tight {
			t.Errorf("the policy went back to %q", got)
		}
		if p := w.meshes[1].Trust().Policy(); p.Text != tight || p.Behind != nil {
			t.Errorf("the new issuer has %+v", p)
		}
	})
}

func TestRecoveryDropsAPolicyThatReplacedKeysSignLater(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		const tight = "deny from any to any"
		w.mustPolice(0, tight)
		w.network.Partition([]netip.Addr{underlay(1)})
		time.Sleep(time.Minute) // virtual
		w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}}, "gw-site2", "gw-site3")
		time.Sleep(time.Minute) // virtual
		w.must(w.meshes[0].Trust().SetPolicy("allow from any to any"))
		time.Sleep(time.Minute) // virtual
		w.lose(0)
		w.network.Heal()
		time.Sleep(5 * time.Minute) // virtual
		for i := 1; i < 4; i++ {
			if got := w.meshes[i].Trust().Policy().Text; got != tight {
				t.Errorf("gateway %d has %q", i, got)
			}
		}
	})
}
