package membership

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// A gateway that certifies itself takes the start of its delegation as the earliest possible time.
func TestDelegationFromAClockThatIsAheadIsRefused(t *testing.T) {
	_, g := newPair(t)
	key, ahead := state.NewSigningKey(), time.Now().AddDate(0, 0, 40)
	d := statetest.Must(ca.Successor(g.self.Chain().Delegation).Delegation(state.PublicKey(key), 0, ahead).Sign(g.self.Mesh, g.local.CA.Authority))
	if err := g.becomeIssuer(t.Context(), key, d, nil, "gw-one"); err == nil || !strings.Contains(err.Error(), "wrong clock") || g.Issuer() != nil {
		t.Errorf("error %v, issuer %v; want a refusal that names the clock", err, g.Issuer() != nil)
	}
}

func TestEarlierReleaseIsNotAppointedWhileADomainIsShared(t *testing.T) {
	const refusal = "would leave each domain to a single site"
	const asked = "gw-two made no key" // the fixture does not answer the request that follows all checks
	for _, tt := range []struct {
		capabilities record.Capabilities
		holders      []string
		want         string
	}{
		{record.RenewsRoles, []string{"gw-two"}, asked},
		{record.RenewsRoles, []string{"gw-one", "gw-two"}, refusal},
		{record.RenewsRoles | record.SharesDomains, []string{"gw-one", "gw-two"}, asked},
	} {
		issuer, member := newPair(t)
		if err := state.SaveFiles(issuer.self.Store, state.KeyFile(state.FileAuthority, issuer.local.CA.Authority.Seed())); err != nil {
			t.Fatal(err)
		}
		issuer.local.Add(member.local.Gateway.Record(func(r *record.Record) { r.Capabilities = tt.capabilities }))
		for _, name := range tt.holders {
			statetest.Must(issuer.Widen(t.Context(), ca.WidenRequest{Gateway: name, Roles: ca.Roles{Domains: []string{"corp.example"}}}))
		}
		if err := issuer.appoint(t.Context(), member.self.ID); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}
