package membership

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// A gateway that certifies itself takes the start of its delegation as the earliest possible time.
func TestDelegationFromAClockThatIsAheadIsRefused(t *testing.T) {
	_, g := newPair(t)
	key, ahead := state.NewSigningKey(), time.Now().AddDate(0, 0, 40)
	d := statetest.Must(ca.DelegationOf(ca.Successor(g.self.Chain().Delegation), state.PublicKey(key), 0, ahead).Sign(g.self.Mesh,
		g.local.CA.Authority))
	if err := g.becomeIssuer(t.Context(), key, d, nil, "gw-one"); err == nil || !strings.Contains(err.Error(), "wrong clock") || g.Issuer() != nil {
		t.Errorf("error %v, issuer %v; want a refusal that names the clock", err, g.Issuer() != nil)
	}
}
