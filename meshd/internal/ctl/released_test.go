package ctl

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/planet"
)

func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt",
		About{}, Status{}, Routes{}, RouteSets{}, RouteSet{}, Listing{}, Grant{}, Ticket{}, Ping{}, Audit{}, Impaired{}, Text{},
		Reloaded{}, Names{}, PeerKeys{}, failure{}, overlay.Event{}, overlay.Diagnosis{},
		GrantRequest{}, TicketRequest{}, PingRequest{}, HostsRequest{}, RecoverRequest{}, overlay.PaperRequest{}, overlay.ImpairRequest{},
		DiagnoseRequest{}, PeerKeyRequest{}, FlowTest{},
		overlay.Matrix{}, overlay.HostMatrix{}, overlay.Policy{}, overlay.Flow{}, overlay.Verdict{}, overlay.Recovery{}, planet.Survey{}, planet.Findings{},
	)
}
