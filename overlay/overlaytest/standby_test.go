package overlaytest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
)

func TestOnlyTheStandbyIsBelievedAboutItsMate(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, WorldOptions{Gateways: 66, Pairs: 1, Network: Options{Link: Link{Delay: 20 * time.Millisecond}}})
		defer w.Close()
		w.StartAll()
		w.MustConverge(time.Minute)
		time.Sleep(time.Second) // virtual
		observer, stranger, lan := w.Gateway(0), w.Gateway(2), w.Gateway(1).Prefixes[0]
		owner, standby := w.Active(lan), w.Gateway(1)
		if standby == owner {
			standby = w.Gateway(65)
		}
		says := func(from, witness, to *Gateway) {
			object, err := trust.EncodeStandbyReport(owner.id, witness.id)
			if err != nil {
				t.Fatal(err)
			}
			packet, err := gossip.Datagram(object)
			if err != nil || from.inside.SendGossip(to.id, packet) != nil {
				t.Fatal("not sent:", err)
			}
			time.Sleep(time.Second) // virtual
		}
		says(stranger, stranger, observer)
		says(stranger, standby, observer)
		says(stranger, standby, standby)
		if n := observer.mesh.Status().Counters["suspicion.witness"]; w.Active(lan) != owner || n != 2 {
			t.Fatalf("after the lies of another site %s carries, and %d were counted", w.Active(lan).Name, n)
		}
		if says(standby, standby, observer); w.Active(lan) != standby {
			t.Error("the standby is not believed")
		}
		if time.Sleep(5 * time.Second); w.Active(lan) != owner { // virtual
			t.Error("the route has not returned to one that answers")
		}
	})
}
