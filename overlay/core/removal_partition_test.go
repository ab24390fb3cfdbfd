package core_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The former issuer hands its tombstone over when the partition heals.
func TestRemovalOutlastsARotationOfTheAuthorityBehindAPartition(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.must(w.meshes[0].Trust().AddIssuer(t.Context(), "gw-site1"))
		w.startAll()
		w.network.Partition([]netip.Addr{underlay(1)})
		time.Sleep(time.Minute) // virtual
		_, err := w.issuer(1).Remove("site3")
		w.must(err)
		w.mustRecover(0, core.RecoverRequest{Secret: secret, KeepIssuers: true}, "gw-site1")
		w.network.Heal()
		time.Sleep(5 * time.Minute) // virtual
		for i := range 3 {
			if got := carrier(w.meshes[i], "10.3.0.0/16"); got != "" {
				t.Errorf("gateway %d routes to %s, which was removed; warnings %q", i, got, w.meshes[i].Status().Warnings)
			}
		}
		if warnsOfMissedRemoval(w.meshes[0]) {
			t.Errorf("warnings %q", w.meshes[0].Status().Warnings)
		}
	})
}

func warnsOfMissedRemoval(m *core.Mesh) bool {
	return strings.Contains(strings.Join(m.Status().Warnings, " "), "the recovery kept it")
}

// The issuer that removed the gateway is left out, so only its revocation arrives, through another gateway.
func TestIssuerWarnsOfARemovalThatARecoveryMissed(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		w.network.Partition([]netip.Addr{underlay(0), underlay(2)})
		time.Sleep(10 * time.Second) // virtual
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		time.Sleep(10 * time.Second) // virtual
		w.lose(0)
		w.mustRecover(1, core.RecoverRequest{Secret: secret, Without: []string{"gw-site0"}}, "gw-site2")
		w.network.Heal()
		w.warns(1, "gateway gw-site3 was removed under a replaced root CA key", "fix: meshd remove gw-site3")
		_, err = w.issuer(1).Remove("gw-site3")
		w.must(err)
		w.until(time.Minute, "the warning ends", func() bool { return !warnsOfMissedRemoval(w.meshes[1]) })
	})
}

// The removed gateway is renewed behind a partition, and must not supersede the machine that got its name.
func TestRemovedGatewayDoesNotPutOutItsSuccessor(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.network.Partition([]netip.Addr{underlay(1), underlay(3)})
		time.Sleep(time.Minute) // virtual
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		next := w.letIn(0, "site3", "", "10.3.0.0/16")
		w.routesTo("10.3.0.0/16", "gw-site3", 0, 2)
		// Two new certificates behind the partition; after one, the smaller key would decide.
		for _, p := range []string{"10.33.0.0/16", "10.34.0.0/16"} {
			_, err := w.meshes[1].WidenGrant(t.Context(), core.WidenRequest{Gateway: "gw-site3", Prefixes: mustPrefixes(t, p)})
			w.must(err)
		}
		w.network.Heal()
		time.Sleep(10 * time.Minute) // virtual
		for i := range 3 {
			if got := carrier(w.meshes[i], "10.3.0.0/16"); got == "" {
				t.Errorf("gateway %d has no route to the successor", i)
			}
		}
		if w.audited(next, core.EventReplaced, "replaced by") {
			t.Errorf("the successor: %q", w.meshes[next].Status().Warnings)
		}
	})
}

// The partition outlasts the first revocation, and the other issuer goes on renewing.
func TestRemovalOutlastsAPartitionOfFiveWeeks(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.network.Partition([]netip.Addr{underlay(1), underlay(3)})
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		for _, days := range []time.Duration{16, 16, 3} {
			w.sleepUntil(time.Now().Add(days * day))
			for i := range 4 {
				w.start(i)
			}
			time.Sleep(3 * time.Minute) // virtual: renewals
		}
		w.network.Heal()
		time.Sleep(5 * time.Minute) // virtual
		for i := range 3 {
			if got := carrier(w.meshes[i], "10.3.0.0/16"); got != "" {
				t.Errorf("gateway %d routes to %s, which was removed", i, got)
			}
		}
	})
}
