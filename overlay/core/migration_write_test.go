package core_test

import (
	"encoding/json"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// With WRITE_STATE=1, the test stores this state for the migration tests of later releases.
func TestStateOfThisVersionOpensWhole(t *testing.T) {
	t.Parallel()
	var saved savedState
	synctest.Test(t, func(t *testing.T) { saved = newSavedState(t) })
	synctest.Test(t, func(t *testing.T) { checkOpensWhole(t, version.Number, saved) })
	if os.Getenv("WRITE_STATE") == "" || t.Failed() {
		return
	}
	text, err := json.MarshalIndent(saved, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(stateFile(version.Number), append(text, '\n'), 0o644); err != nil {
		t.Fatal(err)
	}
}

// newSavedState runs the mesh that the comment of savedState describes.
func newSavedState(t *testing.T) savedState {
	w := newTrio(t)
	founder := w.meshes[0]
	neverStarted := w.oneMore()
	w.must(founder.Trust().AddIssuer(t.Context(), "gw-site1"))

	removed := w.letIn(0, "site4", "", "10.4.0.0/16")
	w.routesTo("10.4.0.0/16", "gw-site4", 0, 1, 2)
	w.lose(removed)
	w.letKyotoIn()
	w.rotate(2)
	time.Sleep(time.Minute) // virtual
	_, err := w.issuer(0).Remove("gw-site4")
	w.must(err)

	ticket := w.mustTicket(core.TicketRequest{Site: "site3", Prefixes: mustPrefixes(t, "10.3.0.0/16")})
	_, err = w.join(neverStarted, w.stores[neverStarted], ticket)
	w.must(err)

	roles := core.Roles{Exit: true, Domains: []string{"corp.example"}}
	_, err = founder.WidenGrant(t.Context(), core.WidenRequest{Gateway: "gw-site1", Roles: roles})
	w.must(err)
	w.must(w.apply(0, core.FileOptions{}, func(d *core.Document) {
		d.DefaultDeny = true
		d.ACL = "deny from any to any tcp 23\n"
	}))
	founder.Trust().SetPeerKeyRevoked([32]byte{1}, true)
	time.Sleep(2 * time.Minute) // virtual

	w.lose(2)
	w.mustWiden("gw-site2", "10.22.0.0/16")
	pool := mustPrefixes(t, "10.30.0.0/24")[0]
	w.mustTicket(core.TicketRequest{Site: "fleet", Pool: pool, Leaf: true, Ephemeral: true, Uses: core.UnlimitedUses})
	open := w.mustTicket(core.TicketRequest{Site: "site9", Prefixes: mustPrefixes(t, "10.9.0.0/16")})
	time.Sleep(10 * time.Second) // virtual
	w.stop()

	saved := savedState{Ticket: open.Text()}
	for _, store := range w.stores[:removed+1] {
		saved.Stores = append(saved.Stores, store.Files())
	}
	return saved
}
