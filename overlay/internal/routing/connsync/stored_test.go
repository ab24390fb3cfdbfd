package connsync

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
)

func TestStoredFlowsOfEveryReleaseAreRestored(t *testing.T) {
	meshdstate.Each(t, meshdstate.Connsync, func(t *testing.T, g meshdstate.Gateway, _ string) {
		locals, services, tables := newPair(t)
		if err := locals[0].Store.Save(fileFlows, g.Content(fileFlows)); err != nil {
			t.Fatal(err)
		}
		if err := services[0].restore(); err != nil || len(tables[0].flows) != 1 {
			t.Fatalf("restored %v, %v; want the recorder's connection", tables[0].flows, err)
		}
		f := tables[0].flows[0]
		if !f.TCP || f.From.Addr().String() != "10.3.0.1" || f.To.String() != "10.1.0.1:7000" || f.Timeout <= 0 {
			t.Errorf("restored %+v, want TCP from 10.3.0.1 to 10.1.0.1:7000", f)
		}
	})
}
