package core_test

import (
	"errors"
	"io/fs"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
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

func TestJoinBringsThePolicy(t *testing.T) {
	t.Parallel()
	const text = "deny from any to any tcp 23"
	permanent, leaf := core.TicketRequest{Site: "late"}, ciTicket(2, "10.200.0.0/24")
	leaf.Leaf = true
	for name, tt := range map[string]struct {
		ticket                    core.TicketRequest
		forwarded, forged, absent bool
		signers                   []core.GatewayID
		refused                   bool
	}{
		"permanent":         {ticket: permanent},
		"ephemeral":         {ticket: ciTicket(2, "10.200.0.0/24")},
		"leaf":              {ticket: leaf},
		"forwarded":         {ticket: permanent, forwarded: true},
		"reply without one": {ticket: permanent, absent: true},
		"wrong signature":   {ticket: permanent, forged: true, refused: true},
		"unlisted signer":   {ticket: permanent, signers: []core.GatewayID{{1}}, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}})
				defer w.stop()
				late, seed := w.oneMore(), 0
				if tt.forwarded {
					seed = 1
					w.network.Cut(underlay(late), underlay(0))
				}
				w.lose(0)
				ticket := w.through(tt.ticket, endpoint(seed))
				w.start(0)
				w.start(1)
				time.Sleep(time.Minute) // virtual
				w.mustPolice(0, text)
				store := w.stores[late]
				_, err := w.join(late, store, ticket)
				w.must(err)
				raw, err := store.Load(state.FileJoinPolicy)
				w.must(err)
				if tt.forged {
					raw[len(raw)-1] ^= 1
					w.must(store.Save(state.FileJoinPolicy, raw))
				}
				if tt.absent {
					w.must(store.Delete(state.FileJoinPolicy))
				}

				w.network.Partition([]netip.Addr{underlay(late)}) // so that no policy can be fetched
				cfg := w.config(late)
				cfg.PolicySigners = tt.signers
				w.meshes[late], err = core.Open(t.Context(), cfg)
				w.must(err)
				want := !tt.refused && !tt.absent
				if p := w.meshes[late].Trust().Policy(); (p.Text == text) != want || (p.Missing == "") != want {
					t.Errorf("the policy is %+v; want it in effect: %v", p, want)
				}
				if got := count(w.meshes[late], "policy.refused"); (got > 0) != tt.refused {
					t.Errorf("%d policies are refused", got)
				}
				if _, err := store.Load(state.FileJoinPolicy); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("the file is not deleted: %v", err)
				}
				if tt.signers == nil {
					w.network.Heal()
					w.until(time.Minute, "the member has the policy", func() bool { return w.meshes[late].Trust().Policy().Text == text })
				}
			})
		})
	}
}

func TestMemberJoinsWithTheLargestPolicyAndFetchesIt(t *testing.T) {
	t.Parallel()
	const rule = "deny from any to any tcp 23"
	comment := "# " + strings.Repeat("x", 100) + "\n"
	text := strings.Repeat(comment, (core.MaxPolicy-1000)/len(comment)) + rule
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}})
		defer w.stop()
		late := w.oneMore()
		w.mustPolice(0, text)
		_, err := w.join(late, w.stores[late], w.mustTicket(core.TicketRequest{Site: "late"}))
		w.must(err)
		w.network.Partition([]netip.Addr{underlay(late)})
		w.meshes[late], err = core.Open(t.Context(), w.config(late))
		w.must(err)
		if w.meshes[late].Trust().Policy().Missing == "" {
			t.Error("the member does not wait for the policy")
		}
		w.network.Heal()
		w.until(time.Minute, "the member has the policy", func() bool { return w.meshes[late].Trust().Policy().Text == text })
	})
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
