package mesh

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestRevokeRemovesOnlyWhatHasTheNodesPodRange(t *testing.T) {
	for prefix, want := range map[string][]string{
		"10.131.255.0/24": {"meshd tickets cancel open", "meshd remove --yes lagos1"},
		"192.168.40.0/24": nil, // another gateway has taken the name
	} {
		issuer, whose := hosttest.NewFake("gw10"), `"gateway": "lagos1", "prefixes": ["`+prefix+`"]`
		issuer.OnOutput("meshd grants --json", `{"members": [{`+whose+`}]}`)
		issuer.OnOutput("meshd tickets --json", `{"tickets": [{"id": "open", "expiry": "2999-01-01T00:00:00Z", `+whose+`},
			{"id": "used", "expiry": "2999-01-01T00:00:00Z", "used": "2020-01-01T00:00:00Z", `+whose+`}]}`)
		issuer.OnOutput("meshd tickets cancel *", "")
		issuer.OnOutput("meshd remove *", "")
		err := Issuers{issuer}.Revoke(t.Context(), "lagos1", netip.MustParsePrefix("10.131.255.0/24"))
		got := slices.DeleteFunc(issuer.Calls(), func(c string) bool { return strings.HasSuffix(c, "--json") })
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: commands %q (%v), want %q", prefix, got, err, want)
		}
		if (Issuers{issuer}).CheckName(t.Context(), "lagos1") == nil {
			t.Error("the name of a member is accepted for an invitation")
		}
	}
}

func TestRefusedTicketRefusesTheInvitation(t *testing.T) {
	h := hosttest.NewFake("lagos1")
	h.On("meshd join -", kubetest.Exits(1, "error: ticket was refused: the issuer does not know this ticket"))
	if err := (&membership{config: &Config{Ticket: "pm1-x"}}).joinWithTicket(t.Context(), h); !errors.Is(err, lent.ErrRefused) {
		t.Errorf("error %v, want %v", err, lent.ErrRefused)
	}
}
