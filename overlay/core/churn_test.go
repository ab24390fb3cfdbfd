package core_test

import (
	"crypto/ed25519"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// 100 jobs a day for three weeks: none of them runs any more. Their records are made here with the
// issuing key, for 2,044 real joins would take minutes.
func TestGatewayJoinsAfterThreeWeeksOfJobs(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		for i := range 4 {
			w.lose(i)
		}
		model, records := newAttacker(t, w.stores[3]), mustLoad(t, w.stores[0], "records")
		issuing := ed25519.NewKeyFromSeed(mustLoadKey(t, w.stores[0], "issuer.key"))
		for i := range 2044 {
			key, r, c := ed25519.NewKeyFromSeed(fmt.Appendf(nil, "%032d", i)), model.draft(1), *model.chain.Certificate
			c.Gateway, c.Site, c.Identity, c.Grants = fmt.Sprint("job-", i), "jobs", trust.IdentityKey(key.Public().(ed25519.PublicKey)), nil
			signed, err := c.Sign(model.mesh, model.chain.Delegation, issuing)
			w.must(err)
			r.Chain.Certificate, r.Routes = signed, nil
			raw, err := r.Sign(model.mesh, key)
			w.must(err)
			records = append(binary.BigEndian.AppendUint32(records, uint32(len(raw))), raw...)
		}
		w.must(w.stores[0].Save("records", records))
		w.start(0)
		site := w.letIn(0, "real", "", "10.9.0.0/16") // ticket and join succeed
		time.Sleep(time.Minute)                       // virtual
		if carrier(w.meshes[0], "10.9.0.0/16") == "" {
			t.Errorf("the new site is refused; warnings at the issuer %q, at the site %q", w.meshes[0].Status().Warnings, w.meshes[site].Status().Warnings)
		}
	})
}

// The ledger is larger than one response of the peer API.
func TestIssuersStillAgreeAfterManyJobs(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		// The jobs are stored in the oldest format of the ledger, which is the easiest to write.
		const jobs = 5000
		w.lose(0)
		var ledger map[string]json.RawMessage
		gateways := make(map[string]map[string]any)
		grants := make(map[string][]map[string]any)
		w.must(json.Unmarshal(mustLoad(t, w.stores[0], "issuer.ledger"), &ledger))
		until := time.Now().AddDate(0, 1, 0)
		for i := range jobs {
			site, p := fmt.Sprintf("job-%06d", i), netip.PrefixFrom(netip.AddrFrom4([4]byte{100, 65, byte(i >> 8), byte(i)}), 32)
			gateways["gw-"+site] = map[string]any{
				"site": site, "identity": fmt.Appendf(nil, "%032d", i), "generation": 1, "prefixes": []netip.Prefix{p}, "until": until,
			}
			grants[site] = []map[string]any{{"prefix": p, "number": 1}}
		}
		ledger["gateways"], _ = json.Marshal(gateways)
		ledger["grants"], _ = json.Marshal(grants)
		b, _ := json.Marshal(ledger)
		w.must(w.stores[0].Save("issuer.ledger", b))
		w.startAll(0)

		w.mustTicket(core.TicketRequest{Site: "promised", Prefixes: mustPrefixes(t, "10.9.0.0/16")})
		time.Sleep(2 * time.Minute) // virtual
		if _, err := w.meshes[1].Ticket(core.TicketRequest{Site: "late", Prefixes: mustPrefixes(t, "10.9.0.0/16")}); err == nil {
			t.Errorf("with a ledger of %d bytes both promise one prefix; ledger.failed %d, warnings %q and %q",
				len(b), count(w.meshes[1], "ledger.failed"), w.meshes[0].Status().Warnings, w.meshes[1].Status().Warnings)
		}
	})
}
