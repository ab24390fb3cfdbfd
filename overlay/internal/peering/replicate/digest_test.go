package replicate

import (
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestExchangeSendsDifferencesInAMeshOfThreeOrganisations(t *testing.T) {
	testwait.Long(t)
	ca, a, b := newPair()
	var all []*statetest.Gateway
	for n := range maxMessage/digestEntrySize + 100 {
		if n%2000 == 0 {
			ca.Organisation(fmt.Sprint("org", n))
		}
		all = append(all, ca.Gateway(fmt.Sprint("gw-", n), "site"))
		r := statetest.Must(a.cfg.Registry.Offer(all[n].Record(), peers.FromDisk))
		if err := b.cfg.Registry.(*peers.Registry).OfferVerified(r, peers.FromDisk); err != nil {
			t.Fatal(err)
		}
	}
	var sent atomic.Int64
	a.cfg.Streams = peerapitest.Pipe(func(_ trust.GatewayID, c net.Conn) { b.Serve(a.cfg.Self.ID, meteredConn{countingConn{c, &sent}}) })
	// differ changes one record at each side, and returns the bytes that the exchanges take until both sides are equal.
	differ := func() int64 {
		statetest.Must(a.cfg.Registry.Offer(all[0].Record(), peers.FromGossip))
		statetest.Must(b.cfg.Registry.Offer(all[1].Record(), peers.FromGossip))
		sent.Store(0)
		for try := 0; a.cfg.Registry.Summary() != b.cfg.Registry.Summary(); try++ {
			if err := a.Sync(t.Context(), b.cfg.Self.ID); err != nil || try == 20 {
				t.Fatalf("exchange %d: %v", try, err)
			}
		}
		return sent.Load()
	}

	if got, whole := differ(), int64(len(all)*digestEntrySize); got > whole/20 {
		t.Errorf("two differences took %d bytes, and the whole digest has %d", got, whole)
	}
}

// meteredConn counts both directions.
type meteredConn struct{ countingConn }

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.written.Add(int64(n))
	return n, err
}

func TestMalformedAnswerToChecksumsEndsTheExchange(t *testing.T) {
	ca, a, b := newPair()
	for n := range checksumsAbove {
		statetest.Must(a.cfg.Registry.Offer(ca.Gateway(fmt.Sprint("gw-", n), "site").Record(), peers.FromDisk))
	}
	asked := make(chan error, 1)
	a.cfg.Streams = peerapitest.Pipe(func(_ trust.GatewayID, c net.Conn) {
		x := b.newExchange(a.cfg.Self.ID, c, b.view)
		_, _ = x.receive(kindSummary)
		_ = x.send(kindSummary, b.Summary())
		_ = x.receiveRevocations()
		_, err := x.receive(kindChecksums)
		asked <- err
		_ = x.send(kindDiffering, []byte{0xff})
	})
	if err, unasked := a.Sync(t.Context(), b.cfg.Self.ID), <-asked; err == nil || unasked != nil {
		t.Errorf("the exchange ended with %v, and the request for checksums with %v", err, unasked)
	}
}
