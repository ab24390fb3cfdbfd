package membership

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The new holder renews, and dies before it publishes its record.
func TestOldHolderKeepsAMovingPrefixUntilTheRecordOfTheNewHolderHasIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		moving := netip.MustParsePrefix("10.1.0.0/16")
		req := meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: []netip.Prefix{moving}}
		changes := statetest.Must(issuer.Move(t.Context(), issuer.Issuer(), req))
		if len(changes) != 2 || changes[1].Pending == nil || !slices.Contains(member.self.Granted(), moving) {
			t.Errorf("the move has the changes %+v, and the new holder has %v", changes, member.self.Granted())
		}
		time.Sleep(time.Hour) // virtual
		if issuer.remind(t.Context()); !slices.Contains(issuer.self.Granted(), moving) {
			t.Error("the old holder has lost the prefix before any other record has it")
		}
		member.local.Gateway.Chain = member.self.Chain()
		issuer.local.Add(member.local.Gateway.Record())
		if issuer.remind(t.Context()); slices.Contains(issuer.self.Granted(), moving) {
			t.Error("the old holder has kept the prefix after the record of the new holder")
		}
	})
}
