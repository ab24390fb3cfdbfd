package ctl

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

func TestReleasedJSONFieldsStay(t *testing.T) {
	clitest.ReleasedJSON(t, "testdata/released-json.txt",
		About{}, Status{}, Routes{}, RouteSets{}, RouteSet{}, Listing{}, Grant{}, Ticket{}, Ping{}, Audit{}, Impaired{}, Text{},
		Reloaded{}, Names{}, PeerKeys{}, failure{}, core.Event{}, core.Diagnosis{},
		core.WidenRequest{}, core.TicketRequest{}, PingRequest{}, HostsRequest{}, RecoverRequest{}, core.PaperRequest{}, core.ImpairRequest{},
		DiagnoseRequest{}, PeerKeyRequest{}, FlowTest{},
		core.Matrix{}, core.HostMatrix{}, core.Policy{}, core.Flow{}, core.Verdict{}, core.Recovery{}, planet.Survey{}, planet.Findings{},
	)
}
