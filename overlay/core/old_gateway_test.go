package core_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// makeOld stops gateway i, and restarts gateway 0 with a stored record in which gateway i runs a release before 0.6.0.
func (w *world) makeOld(i int) {
	w.t.Helper()
	w.lose(i)
	time.Sleep(time.Minute) // virtual; the last record arrives
	w.lose(0)
	old := statetest.Must(state.Load(w.stores[i], time.Now))
	registry := statetest.Must(meshdb.Read(statetest.Must(state.Load(w.stores[0], time.Now)))).Registry
	current, _ := registry.Get(old.ID)
	r := *current
	r.Sequence++
	r.Capabilities &^= record.ReportsReachable
	statetest.Must(registry.Offer(statetest.Must(r.Sign(old.Mesh, old.Keys.Identity)), peers.FromGossip))
	w.must(registry.Save())
	w.start(0)
	time.Sleep(time.Minute) // virtual
}

// wantOld checks the names in the warning of gateway 0. No names mean no warning.
func (w *world) wantOld(names string) {
	w.t.Helper()
	found := slices.DeleteFunc(w.meshes[0].Status().Findings, func(f core.Finding) bool { return f.Check != check.OldGateway })
	if names == "" && len(found) == 0 {
		return
	}
	if len(found) != 1 || found[0].Note || !strings.HasSuffix(found[0].Cause, ": "+names) || !strings.Contains(found[0].Fix, "upgrade") {
		w.t.Errorf("findings %+v, want a warning about %q", found, names)
	}
}

func (w *world) wantRefusedFor(gateway, what string, err error) {
	w.t.Helper()
	if !errors.Is(err, core.ErrOldGateway) || !strings.Contains(err.Error(), gateway) {
		w.t.Errorf("%s: got %v, want a refusal that names %s", what, err, gateway)
	}
}

func withoutSecondIssuer(d *core.Document) {
	d.Issuers = slices.DeleteFunc(d.Issuers, func(s core.Signer) bool { return s.Gateway == "gw-site1" })
}

func TestOldMemberBlocksWhatItWouldNotEnforceUntilItIsUpgraded(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		const acl = "outbound deny from any to any\n"
		w.makeOld(1)
		w.wantOld("gw-site1")
		trust := w.meshes[0].Trust()
		_, planned := trust.PlanFile(t.Context(), w.export(), core.FileOptions{})
		_, applied := trust.ApplyFile(t.Context(), w.export(), core.FileOptions{})
		_, recovered := trust.Recover(t.Context(), core.RecoverRequest{Secret: secret})
		for what, err := range map[string]error{
			"set":     trust.SetPolicy(acl),
			"trial":   trust.SetPolicyUnconfirmed(acl, time.Minute),
			"plan":    planned,
			"apply":   applied,
			"appoint": trust.AddIssuer(t.Context(), "gw-site1"),
			"rotate":  trust.Rotate(t.Context()),
			"recover": recovered,
			"theft":   trust.CheckRemoval(statetest.Must(w.issuer(0).Removal("gw-site2")).Members),
		} {
			w.wantRefusedFor("gw-site1", what, err)
		}
		if p := trust.Policy(); p.Text != "" {
			t.Errorf("a policy is signed: %+v", p)
		}
		// These changes do not depend on the old member.
		w.planned(0, core.RecoverRequest{Secret: secret, Without: []string{"gw-site1"}})
		w.mustTicket(core.TicketRequest{Site: "jobs", Ephemeral: true})
		statetest.Must(w.meshes[0].WidenGrant(t.Context(), core.WidenRequest{Gateway: "gw-site2", Roles: core.Roles{Exit: true}}))

		w.startAll(1)
		w.wantOld("")
		w.must(trust.SetPolicy(acl))
	})
}

func TestOldIssuerBlocksWhatItWouldUndoUntilItIsRemoved(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		key := statetest.Must(w.meshes[0].Trust().Authority())
		w.must(w.meshes[1].Trust().Install(t.Context(), w.signed(1, core.PaperRequest{}, key))) // an issuer that is no signer
		w.until(time.Minute, "the founder knows the issuer", func() bool { return len(w.meshes[0].Status().Self.Issuers) == 2 })
		exit := core.WidenRequest{Gateway: "gw-site2", Roles: core.Roles{Exit: true}}
		statetest.Must(w.meshes[0].WidenGrant(t.Context(), exit))
		w.makeOld(1)
		w.makeOld(3)
		w.wantOld("gw-site1, gw-site3")
		special := map[string]core.TicketRequest{
			"ephemeral ticket":   {Site: "jobs", Ephemeral: true},
			"ticket with a role": {Site: "exit", Exit: true},
			"pool":               {Site: "pool", Uses: 2, Pool: mustPrefixes(t, "10.200.0.0/24")[0]},
		}
		for what, req := range special {
			_, err := w.meshes[0].Ticket(req)
			w.wantRefusedFor("gw-site1", what, err)
		}
		_, err := w.meshes[0].WidenGrant(t.Context(), core.WidenRequest{Gateway: "gw-site2", Roles: core.Roles{Relay: true}})
		w.wantRefusedFor("gw-site1", "grant of a role", err)
		_, err = w.issuer(0).Withdraw(t.Context(), exit)
		w.wantRefusedFor("gw-site1", "withdrawal of a role", err)
		w.wantRefusedFor("gw-site1", "new signer", w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site1"))
		w.mustTicket(core.TicketRequest{Site: "plain"})

		statetest.Must(w.issuer(0).Remove("gw-site1"))
		w.wantOld("gw-site3")
		for _, req := range special {
			w.mustTicket(req)
		}
		w.must(w.meshes[0].Trust().CheckRemoval(statetest.Must(w.issuer(0).Removal("gw-site3")).Members))
		f := w.export()
		f.Sites = slices.DeleteFunc(f.Sites, func(s core.DeclaredSite) bool { return s.Name == "site3" })
		w.mustApply(0, f, core.FileOptions{})
		w.wantOld("")
	})
}

func TestOldGatewayOfAnotherOrganisationBlocksOnlyTheRevocationOfKeys(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.makeOld(w.letKyotoIn())
		w.wantOld("gw-kyoto-main")
		w.must(w.meshes[0].Trust().SetPolicy("deny from any to any tcp 23\n"))
		w.must(w.apply(0, core.FileOptions{}, denyByDefault))
		w.wantRefusedFor("gw-kyoto-main", "revocation", w.apply(0, core.FileOptions{}, withoutSecondIssuer))
		w.must(w.meshes[0].Trust().RemoveOrganisation(t.Context(), "kyoto-u"))
		w.wantOld("")
	})
}
