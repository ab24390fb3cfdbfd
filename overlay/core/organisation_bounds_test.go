package core_test

import (
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// docs/organisations.md: the founder's issuers "refuse what belongs to an organisation".
// meshd ticket --gateway NAME --prefix CIDR takes this way by itself when no daemon runs.
func TestStoppedIssuerRefusesWhatBelongsToAnOrganisation(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		w.letKyotoIn()
		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site1"))
		time.Sleep(2 * time.Minute) // virtual
		req := core.WidenRequest{Gateway: "gw-site2", Prefixes: mustPrefixes(t, "10.20.1.0/24")}
		_, err := w.meshes[1].WidenGrant(t.Context(), req)
		w.refuses(err, "overlaps range")
		w.lose(1)
		if _, err = core.WidenGrant(w.stores[1], req); err == nil {
			t.Error("the same request is granted while the issuer is stopped")
		}
		w.start(1)
		time.Sleep(5 * time.Minute) // virtual
		if got := carrier(w.meshes[3], "10.20.1.0/24"); got != "gw-kyoto-main" {
			t.Errorf("the packets for Kyoto go to %q", got)
		}
	})
}

// docs/organisations.md: "Its range is free then; its name is not." Policies and impair.allow go by the name.
func TestNameOfARemovedOrganisationStaysTakenAfterARotation(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.lose(w.letKyotoIn())
		w.must(w.meshes[0].Trust().RemoveOrganisation(t.Context(), "kyoto-u"))
		w.mustRecover(0, core.RecoverRequest{Secret: secret, KeepIssuers: true})
		_, err := w.meshes[0].Ticket(core.TicketRequest{Site: "kyoto-u", SitePrefix: "kyoto-", Prefixes: mustPrefixes(t, "10.20.0.0/16")})
		w.refuses(err, "was removed")
	})
}

// Each organisation names its own gateways.
func TestRecoveryWithoutAGatewaySparesItsNamesake(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		kyoto := w.letKyotoIn()
		w.letIn(kyoto, "kyoto-uji", "gw-site3", "10.20.2.0/24")
		w.routesTo("10.20.2.0/24", "gw-site3", 0, 1)
		plan, err := w.meshes[1].Trust().Recover(t.Context(), core.RecoverRequest{Secret: secret, Without: []string{"gw-site3"}})
		if err == nil && !slices.ContainsFunc(plan.Members, func(m core.Member) bool { return m.Site == "kyoto-uji" }) {
			t.Error("Kyoto's gateway of the same name goes too")
		}
	})
}
