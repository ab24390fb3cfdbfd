package core_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// startApart starts gateways 15 s apart, so that their upkeep does not fall on one instant.
func (w *world) startApart(which ...int) {
	for _, i := range which {
		w.start(i)
		time.Sleep(15 * time.Second) // virtual
	}
}

// liveFor lets days pass, with a run of three minutes every sixteen, for the renewals.
func (w *world) liveFor(days int, which ...int) {
	for ; days > 0; days -= 16 {
		w.sleepUntil(time.Now().Add(time.Duration(min(days, 16)) * day))
		w.startApart(which...)
		time.Sleep(3 * time.Minute) // virtual
	}
}

// removeMany lets n gateways join, and removes them.
func (w *world) removeMany(site string, n int) {
	w.t.Helper()
	for ; n > 0; n -= 32 {
		batch := fmt.Sprint(site, n)
		w.joinMany(batch, min(n, 32))
		_, err := w.issuer(0).Remove(batch)
		w.must(err)
	}
	time.Sleep(time.Minute) // virtual: all hear of it
}

// joinMany lets n gateways of a site join, and returns their names. They share a ticket, because the issuer writes its
// whole ledger for every ticket.
func (w *world) joinMany(site string, n int) (names []string) {
	w.t.Helper()
	ticket := w.mustTicket(core.TicketRequest{Site: site, Uses: n})
	for range n {
		joined, err := w.join(joiner, new(core.MemStore), ticket)
		w.must(err)
		names = append(names, joined.Gateway)
	}
	return names
}

// The quota of revocations is for 13 months, so entries must expire.
func TestRevocationIsDroppedOnceItHasExpired(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		defer w.stop()
		w.startAll(1, 2)
		w.removeMany("old", 1)
		w.sleepUntil(time.Now().Add(382 * day))
		w.liveFor(48, 0, 1, 2)
		time.Sleep(20 * time.Minute) // virtual
		for i := range 3 {
			// The file is written only when an entry is new: empty it, and see whether it comes back.
			w.must(w.stores[i].Save("revocations", nil))
		}
		time.Sleep(5 * time.Minute) // virtual
		for i := range 3 {
			if n := len(mustLoad(t, w.stores[i], "revocations")); n > 0 {
				t.Errorf("33 days after its end gateway %d takes the revocation as new again (%d bytes)", i, n)
			}
		}
	})
}

// No month has more than 256 removals, and the last was 40 days ago.
func TestRemovalHoldsAfterManyLongAgo(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		defer w.stop()
		w.startAll(1, 2, 3)
		w.removeMany("january", 256)
		w.liveFor(40, 0, 1, 2, 3)
		w.removeMany("march", 256)
		w.liveFor(40, 0, 1, 2, 3)
		w.routesTo("10.3.0.0/16", "gw-site3", 0, 1, 2)

		refused := 0
		for ; refused < 120; refused++ {
			_, err := w.issuer(0).Remove("site3")
			if err == nil {
				break
			}
			if refused == 0 {
				t.Errorf("the first removal in 40 days: %v", err)
			}
			time.Sleep(time.Second) // virtual
		}
		t.Logf("Remove was refused %d times, then it reported success", refused)
		time.Sleep(5 * time.Minute) // virtual
		w.restart(3)
		time.Sleep(2 * time.Minute) // virtual
		for i := range 3 {
			if got := carrier(w.meshes[i], "10.3.0.0/16"); got != "" {
				t.Errorf("gateway %d routes to %s, which was removed; it is %s; warnings %q", i, got, peerStatus(w.meshes[i], got).State, w.meshes[i].Status().Warnings)
			}
		}
	})
}

// All gateways expire the entries at the same instant, but one that was off still has them.
func TestRemovalHoldsWhenAGatewayBringsExpiredRevocationsBack(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		defer w.stop()
		inStep := func(days int, which ...int) {
			w.sleepUntil(time.Now().Add(time.Duration(days) * day))
			for _, i := range which {
				w.start(i)
			}
			time.Sleep(3 * time.Minute) // virtual
		}
		w.startAll(1, 2, 3)
		w.removeMany("first", 256)
		inStep(16, 0, 1, 2, 3)
		inStep(10, 0, 1, 2, 3)
		inStep(7, 0, 1, 3) // 2 is off for a week
		w.removeMany("second", 256)
		_, err := w.issuer(0).Remove("site3")
		w.must(err)
		w.routesTo("10.3.0.0/16", "", 0, 1)
		w.start(2)
		time.Sleep(5 * time.Minute) // virtual
		w.restart(3)
		time.Sleep(2 * time.Minute) // virtual
		for i := range 3 {
			if got := carrier(w.meshes[i], "10.3.0.0/16"); got != "" {
				t.Errorf("gateway %d routes to %s, which was removed", i, got)
			}
		}
	})
}
