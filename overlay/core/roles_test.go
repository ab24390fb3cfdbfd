package core_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestRolesReachAGatewayAtOnceOrWhenItReturns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTrio(t)
		defer w.stop()
		runsWith := func(want string) func() bool {
			return func() bool { return w.issuer(0).Members()[1].Roles().String() == want }
		}
		req := core.WidenRequest{Gateway: "gw-site1", Roles: core.Roles{Relay: true, Exit: true, Domains: []string{"corp.example"}}}
		if got, err := w.meshes[0].WidenGrant(t.Context(), req); err != nil || got.Pending != nil {
			t.Fatalf("got %+v, %v", got, err)
		}
		w.until(10*time.Second, "the member has the roles", runsWith("relay, exit, domain corp.example"))
		if err := w.meshes[1].Close(); err != nil {
			t.Fatal(err)
		}
		req.Roles.Exit = false
		if got, err := w.issuer(0).Withdraw(t.Context(), req); err != nil || got.Pending == nil {
			t.Fatalf("got %+v, %v, want a pending withdrawal", got, err)
		}
		w.restart(1)
		w.until(3*time.Minute, "the member has given them up", runsWith("exit"))
	})
}
