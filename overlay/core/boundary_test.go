package core_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

// reopen starts a gateway again with other settings.
func (w *world) reopen(i int, change func(*core.Config)) {
	w.t.Helper()
	w.lose(i)
	cfg := w.config(i)
	change(&cfg)
	m, err := core.Open(w.t.Context(), cfg)
	w.must(err)
	w.meshes[i] = m
}

func TestEphemeralMemberHasOnlyTheRightsThatAGatewayGivesIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		job := w.startWith(w.mustTicket(ciTicket(core.UnlimitedUses, "10.200.0.0/24")))
		for n, tt := range []struct {
			strict        bool
			trusted       []string
			impair, names bool
		}{
			{names: true},
			{strict: true},
			{trusted: []string{"other/ci", "cd"}, names: true},
			{strict: true, trusted: []string{"ci"}, impair: true, names: true},
		} {
			addr := netip.AddrFrom4([4]byte{10, 0, 0, byte(1 + n)}) // a new zone, which the member has not cached
			w.reopen(0, func(c *core.Config) {
				c.Device, c.ImpairAllow, c.Strict, c.TrustEphemeral = core.DeviceNetstack, []string{core.Everywhere}, tt.strict, tt.trusted
				c.Names.Hosts = []core.HostName{{Name: "nas", Addr: addr}}
			})
			time.Sleep(10 * time.Second) // virtual
			got := mustImpair(t, w.meshes[job].TestBed(), core.ImpairRequest{
				For: time.Hour, Impairments: []core.Impairment{{From: "site0", To: "10.9.0.0/16", Link: planet.Link{Loss: 1}}},
			})
			if refused := strings.Contains(got[0].Error, "trustEphemeral"); refused == tt.impair || (len(got[0].Impairments) == 1) != tt.impair {
				t.Errorf("%+v: impair: %+v", tt, got)
			}
			if found, err := w.meshes[job].Lookup(t.Context(), "nas.site0."+w.meshes[job].DNS().Domain()); (found == addr) != tt.names {
				t.Errorf("%+v: lookup: %v, %v", tt, found, err)
			}
		}
		if !w.audited(0, core.EventRefused, "an ephemeral member may not") {
			t.Error("the refusal is not in the audit log")
		}
		_, err := w.issuer(0).Remove("ci-1")
		w.must(err)
		w.until(5*time.Second, "the revocation ends the impairment", func() bool {
			return len(mustImpair(t, w.meshes[0].TestBed(), core.ImpairRequest{})[0].Impairments) == 0
		})
		w.awaitEnd(job, 2*time.Minute)
	})
}

func TestPoolMayNotCoverAnEndpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		peer := w.letIn(0, "site1", "", "10.1.0.0/16")
		w.routesTo("10.1.0.0/16", "gw-site1", 0)
		for i, gateway := range map[int]string{0: "gw-site0", peer: "gw-site1"} {
			_, err := w.meshes[0].Ticket(ciTicket(1, netip.PrefixFrom(underlay(i), 31).Masked().String()))
			w.refuses(err, "an endpoint of "+gateway)
		}
	})
}

func strict(c *core.Config) { c.Strict = true }

func TestStrictGatewayAnnouncesNoLaterGrant(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		site := w.letIn(0, "site1", "", "10.1.0.0/16")
		announces := func(when, want string) {
			t.Helper()
			var got []netip.Prefix
			for _, r := range w.meshes[site].Routes() {
				got = append(got, r.Prefix)
			}
			if texts(got) != want {
				t.Errorf("%s: announces %v, want %s", when, got, want)
			}
		}
		w.reopen(site, strict)
		w.routesTo("10.1.0.0/16", "gw-site1", 0)
		w.must(w.mustWiden("gw-site1", "10.99.0.0/24").Pending)
		announces("after the grant", "10.1.0.0/16")
		w.reopen(site, strict)
		announces("after a restart", "10.1.0.0/16")
		w.must(w.meshes[site].SetRoutes(t.Context(), []core.Route{{Prefix: netip.MustParsePrefix("10.99.0.0/24")}}))
		w.routesTo("10.99.0.0/24", "gw-site1", 0)
		w.restart(site)
		announces("without strict", "10.1.0.0/16 10.99.0.0/24")
		w.reopen(site, strict)
		announces("with strict again", "10.1.0.0/16 10.99.0.0/24")
	})
}

func TestIssuerThatTheRootAppointsSignsNoACL(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		kyoto := w.letKyotoIn()
		student, lab := w.letIn(kyoto, "kyoto-student", "", "10.20.2.0/24"), w.letIn(kyoto, "kyoto-lab", "", "10.20.3.0/24")
		w.reopen(kyoto, strict)
		w.reopen(lab, strict)
		w.startAll()
		const ours = "deny from any to any tcp 22"
		w.mustPolice(kyoto, ours)
		enforce := func(when, want string, at ...int) {
			t.Helper()
			w.until(2*time.Minute, when, func() bool {
				return !slices.ContainsFunc(at, func(i int) bool { p := w.meshes[i].Trust().Policy(); return p.Text != want || p.Missing != "" })
			})
		}

		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-kyoto-student"))
		w.refuses(w.meshes[student].Trust().SetPolicy(""), "not a signer")
		id := mustID(t, w.meshes[student])
		w.warns(kyoto, "gw-kyoto-student", "does not list an issuer", id.String())
		time.Sleep(time.Minute) // virtual
		enforce("the ACL stands", ours, kyoto, lab)
		for kind, text := range map[core.EventKind]string{core.EventIssuer: id.String(), core.EventPrefix: "10.20.2.0/24"} {
			if !w.audited(kyoto, kind, text) || !w.audited(1, kind, text) {
				t.Errorf("no audit event %s with %s", kind, text)
			}
		}
		if !w.audited(1, core.EventOrganisation, "kyoto-u") {
			t.Error("no audit event for the organisation")
		}

		w.rotate(kyoto)
		w.reopen(kyoto, strict)
		w.startAll()
		w.mustRecover(0, core.RecoverRequest{Secret: secret, KeepIssuers: true})
		w.startAll()
		w.must(w.meshes[kyoto].Trust().SetPolicy(ours + ",23"))
		enforce("a signer with a new identity and a new issuing key is followed", ours+",23", kyoto, lab)

		w.must(w.meshes[kyoto].Trust().AddIssuer(t.Context(), "gw-kyoto-student"))
		w.reopen(lab, func(c *core.Config) { c.PolicySigners = []core.GatewayID{id} })
		w.must(w.meshes[student].Trust().SetPolicy("# listed"))
		enforce("a listed signer is accepted", "# listed", lab)
		w.reopen(lab, func(c *core.Config) { c.PolicySigners = []core.GatewayID{{1}} })
		w.warns(lab, "gw-kyoto-student has signed the current policy")
		w.reopen(student, func(c *core.Config) { c.PolicySigners = []core.GatewayID{{1}} })
		w.warns(student, "no issuer of this organisation with the ID")
	})
}
