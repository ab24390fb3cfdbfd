package overlay_test

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/planet"
)

// reopen starts a gateway again with other settings.
func (w *world) reopen(i int, change func(*overlay.Config)) {
	w.t.Helper()
	w.lose(i)
	cfg := w.config(i)
	change(&cfg)
	m, err := overlay.Open(w.t.Context(), cfg)
	w.must(err)
	w.meshes[i] = m
}

func TestEphemeralMemberHasOnlyTheRightsThatAGatewayGivesIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		job := w.startWith(w.mustTicket(ciTicket(overlay.UnlimitedUses, "10.200.0.0/24")))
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
			w.reopen(0, func(c *overlay.Config) {
				c.Device, c.ImpairAllow, c.Strict, c.TrustEphemeral = overlay.DeviceNetstack, []string{overlay.Everywhere}, tt.strict, tt.trusted
				c.Names.Hosts = []overlay.HostName{{Name: "nas", Addr: addr}}
			})
			time.Sleep(10 * time.Second) // virtual
			got := mustImpair(t, w.meshes[job].TestBed(), overlay.ImpairRequest{
				For: time.Hour, Impairments: []overlay.Impairment{{From: "site0", To: "10.9.0.0/16", Link: planet.Link{Loss: 1}}},
			})
			if refused := strings.Contains(got[0].Error, "trustEphemeral"); refused == tt.impair || (len(got[0].Impairments) == 1) != tt.impair {
				t.Errorf("%+v: impair: %+v", tt, got)
			}
			if found, err := w.meshes[job].Lookup(t.Context(), "nas.site0."+w.meshes[job].DNS().Domain()); (found == addr) != tt.names {
				t.Errorf("%+v: lookup: %v, %v", tt, found, err)
			}
		}
		if !w.audited(0, overlay.EventRefused, "an ephemeral member may not") {
			t.Error("the refusal is not in the audit log")
		}
		_, err := w.issuer(0).Remove("ci-1")
		w.must(err)
		w.until(5*time.Second, "the revocation ends the impairment", func() bool {
			return len(mustImpair(t, w.meshes[0].TestBed(), overlay.ImpairRequest{})[0].Impairments) == 0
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
