package core_test

import (
	"crypto/ed25519"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// withTwoIssuers has four gateways, of which 0 and 1 issue.
func withTwoIssuers(t *testing.T, f func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		defer w.stop()
		w.startAll(1, 2, 3)
		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site1"))
		w.mustConverge(4, time.Minute)
		f(t, w)
	})
}

func (w *world) startAll(which ...int) {
	w.t.Helper()
	for _, i := range which {
		w.start(i)
	}
	w.mustConverge(len(slices.DeleteFunc(slices.Clone(w.meshes), func(m *core.Mesh) bool { return m == nil })), 2*time.Minute)
}

func (w *world) lose(i int) {
	w.t.Helper()
	w.must(w.meshes[i].Close())
	w.meshes[i] = nil
}

// letIn starts one more gateway, with a ticket of an issuer.
func (w *world) letIn(issuer int, site, gateway, prefix string) int {
	w.t.Helper()
	ticket, err := w.meshes[issuer].Ticket(core.TicketRequest{Site: site, Gateway: gateway, Prefixes: mustPrefixes(w.t, prefix)})
	w.must(err)
	i := len(w.meshes)
	w.stores, w.meshes = append(w.stores, new(core.MemStore)), append(w.meshes, nil)
	_, err = w.join(i, w.stores[i], ticket)
	w.must(err)
	w.start(i)
	return i
}

func (w *world) issuer(i int) *core.Issuer {
	w.t.Helper()
	issuer, err := w.meshes[i].Issuer()
	w.must(err)
	return issuer
}

func (w *world) routesTo(prefix, gateway string, at ...int) {
	w.t.Helper()
	w.until(2*time.Minute, prefix+" leads to "+gateway, func() bool {
		return !slices.ContainsFunc(at, func(i int) bool { return carrier(w.meshes[i], prefix) != gateway })
	})
}

func (w *world) audited(i int, kind core.EventKind, text string) bool {
	return slices.ContainsFunc(w.meshes[i].Trust().Events(time.Time{}),
		func(e core.Event) bool { return e.Kind == kind && strings.Contains(e.Text, text) })
}

func TestMeshOutlivesItsFounder(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		if _, err := w.meshes[2].Ticket(core.TicketRequest{Site: "x"}); !errors.Is(err, core.ErrNotIssuer) ||
			!slices.Equal(w.meshes[2].Status().Self.Issuers, []string{"gw-site0", "gw-site1"}) {
			t.Errorf("ticket at a member: %v", err)
		}
		if err := w.meshes[1].Trust().AddIssuer(t.Context(), "gw-site2"); !errors.Is(err, core.ErrNoAuthority) {
			t.Errorf("issuer without the authority: %v", err)
		}
		for range 3 {
			w.sleepUntil(time.Now().Add(20 * day))
			w.startAll(1, 2, 3)
			w.until(3*time.Minute, "renewals", func() bool {
				return !slices.ContainsFunc(w.meshes[1:], func(m *core.Mesh) bool { return time.Until(m.Status().Self.NotAfter) < 395*day })
			})
			w.mustConverge(3, time.Minute)
		}
		_, err := w.issuer(1).Remove("site0")
		w.must(err)
		w.letIn(1, "new", "", "10.0.0.0/16")
		w.routesTo("10.0.0.0/16", "gw-new", 1, 2, 3)
		if !w.audited(1, core.EventIssuer, "appointed by gw-site0") {
			t.Error("the audit has not outlived the restarts")
		}
	})
}

func TestIssuersKeepOneLedger(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.mustTicket(core.TicketRequest{Site: "promised", Prefixes: mustPrefixes(t, "10.9.0.0/16")})
		if _, err := w.meshes[1].Ticket(core.TicketRequest{Site: "late", Prefixes: mustPrefixes(t, "10.9.1.0/24")}); !errors.As(err,
			new(*core.OverlapError)) {
			t.Errorf("what the other one has promised: %v", err)
		}
		// A LAN is renumbered, each step at another issuer.
		_, err := w.meshes[0].WidenGrant(t.Context(), core.WidenRequest{Gateway: "gw-site2", Prefixes: mustPrefixes(t, "10.22.0.0/16")})
		w.must(err)
		less, err := w.issuer(1).Narrow(t.Context(), "gw-site2", mustPrefixes(t, "10.2.0.0/16"))
		w.must(errors.Join(err, less.Pending))
		time.Sleep(150 * time.Second) // virtual: nobody brings it back
		w.letIn(0, "heir", "", "10.2.0.0/16")
		w.routesTo("10.2.0.0/16", "gw-heir", 0, 1, 3)
		w.routesTo("10.22.0.0/16", "gw-site2", 0, 1, 3)

		w.must(w.meshes[3].Trust().Leave(t.Context()))
		w.routesTo("10.3.0.0/16", "", 0, 1, 2)
		w.letIn(1, "next", "", "10.3.0.0/16")
		w.routesTo("10.3.0.0/16", "gw-next", 0, 1, 2)
	})
}

func TestWhatTwoIssuersGaveAwayApartGetsOneVerdict(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.network.Partition([]netip.Addr{underlay(1), underlay(4), underlay(5)})
		w.letIn(1, "early", "", "10.9.0.0/16")
		a := w.letIn(1, "twin", "", "10.8.0.0/16")
		time.Sleep(10 * time.Second) // virtual
		w.letIn(0, "late", "", "10.9.0.0/16")
		b := w.letIn(0, "twin", "", "10.8.0.0/16")
		time.Sleep(10 * time.Second) // virtual
		w.network.Heal()
		w.routesTo("10.9.0.0/16", "gw-early", 0, 1, 2, 3)
		w.until(4*time.Minute, "one twin gives way", func() bool {
			return w.audited(a, core.EventReplaced, "replaced by") != w.audited(b, core.EventReplaced, "replaced by")
		})
		w.until(time.Minute, "one list of members", func() bool {
			return slices.EqualFunc(w.issuer(0).Members(), w.issuer(1).Members(), func(x, y core.Member) bool { return x.ID == y.ID })
		})
		mustConflict(t, w.meshes[2], "10.9.0.0/16", "gw-early", "gw-late")
	})
}

func TestReplacedGatewayThatComesBackSaysSo(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(_ *testing.T, w *world) {
		w.lose(3)
		w.letIn(1, "site3", "gw-site3", "10.3.0.0/16")
		time.Sleep(90 * time.Second) // virtual: all have forgotten it
		w.start(3)
		w.until(time.Minute, "it knows", func() bool { return w.audited(3, core.EventReplaced, "replaced by") })
	})
}

// It is removed by one issuer, and renews at the other, which has not heard of that.
func TestRemovalOutlastsARenewalBehindAPartition(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.network.Partition([]netip.Addr{underlay(0)})
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		w.sleepUntil(time.Now().Add(20 * day))
		w.startAll(1, 3)
		w.until(3*time.Minute, "renewal", func() bool { return time.Until(w.meshes[3].Status().Self.NotAfter) > 395*day })
		w.network.Heal()
		w.start(0)
		w.routesTo("10.3.0.0/16", "", 1)
		time.Sleep(90 * time.Second) // virtual
		w.sleepUntil(time.Now().Add(15 * day))
		w.startAll(0, 1)
		w.start(3)
		time.Sleep(3 * time.Minute) // virtual: the first revocation is forgotten
		if got := carrier(w.meshes[1], "10.3.0.0/16"); got != "" || !w.audited(1, core.EventRefused, "came back") {
			t.Errorf("its prefix leads to %q; audit: %v", got, w.meshes[1].Trust().Events(time.Time{}))
		}
	})
}

func TestMemberCannotPoseAsAnIssuer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, m := newSiege(t, 3)
		defer w.end(m)
		w.mustAdmit(m)
		founder := mustID(t, w.meshes[0])
		for i, proof := range [][]byte{mustRecord(t, m, founder).IssuerProof, ed25519.Sign(m.identity, trust.IssuerProof(m.mesh, m.chain.Certificate.Identity))} {
			r := m.draft(uint64(i + 2))
			r.IssuerProof = proof
			m.mustPush(w.meshes[0], m.sign(r))
			time.Sleep(time.Second) // virtual
			for _, op := range []string{"ledger", "candidate", "appoint"} {
				if got := m.api(founder, `{"op":"`+op+`"}`); !strings.Contains(got, "only an issuer") || !w.audited(0, core.EventRefused, op) {
					t.Errorf("%s: %s", op, got)
				}
			}
		}
	})
}
