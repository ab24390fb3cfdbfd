package replicate

import (
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestOnlyAnAcknowledgementIsKeptOutOfGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l, _, calls := newBroadcaster()
		g := l.CA.Gateway("gw-three", "three")
		for _, step := range []struct {
			name         string
			version      byte
			capabilities record.Capabilities
			from         peers.Source
			forwarded    bool
		}{
			{"the first record", 0, 0, peers.FromAntiEntropy, true},
			{"the first ACL", 1, 0, peers.FromAntiEntropy, true},
			{"a later ACL", 2, record.PolicyNotInForce, peers.FromAcknowledgement, false},
			{"its rules are installed", 2, 0, peers.FromAntiEntropy, false},
			{"its rules are no longer in force", 2, record.PolicyNotInForce, peers.FromAntiEntropy, true},
			{"a later ACL by gossip", 4, 0, peers.FromGossip, true},
			{"an earlier ACL", 3, 0, peers.FromAntiEntropy, true},
			{"a later ACL that does not load", 5, record.Unfiltered, peers.FromAcknowledgement, true},
		} {
			time.Sleep(time.Minute) // for the rate limit of records
			b.ForwardRecord(l.Add(g.Record(func(r *record.Record) {
				r.Policy = trust.PolicyStamp{11: step.version}
				r.Capabilities |= step.capabilities
			})), step.from)
			if forwarded := len(calls.Take()) > 0; forwarded != step.forwarded {
				t.Errorf("%s: forwarded is %t", step.name, forwarded)
			}
		}
	})
}

func TestAcknowledgementMustBeARecordOfItsSender(t *testing.T) {
	b, l, two, _ := newBroadcaster()
	three := l.CA.Gateway("gw-three", "three")
	for name, object := range map[string][]byte{"another gateway's record": three.Record(), "no record": {1}} {
		err := b.HandleAcknowledge(t.Context(), two, peerapi.Request{Object: object}, nil)
		if _, stored := l.Registry.Get(three.ID); err == nil || stored {
			t.Errorf("%s: got %v, and the record is stored: %t", name, err, stored)
		}
	}
}

func TestPeriodicExchangeSendsAllButAcknowledgements(t *testing.T) {
	for _, size := range []int{2, checksumsAbove + 1} {
		ca, a, b := newPair()
		a.cfg.Streams = peerapitest.Pipe(func(_ trust.GatewayID, c net.Conn) { b.ServeContents(a.cfg.Self.ID, c) })
		withACL := func(version byte, more record.Capabilities) func(*record.Record) {
			return func(r *record.Record) { r.Policy, r.Capabilities = trust.PolicyStamp{11: version}, r.Capabilities|more }
		}
		var all []*statetest.Gateway
		for n := range size {
			all = append(all, ca.Gateway(fmt.Sprint("gw-", n), "site"))
			first := all[n].Record(withACL(1, 0))
			statetest.Must(a.cfg.Registry.Offer(first, peers.FromDisk))
			statetest.Must(b.cfg.Registry.Offer(first, peers.FromDisk))
		}
		acknowledges, changes := all[0], all[1]
		statetest.Must(b.cfg.Registry.Offer(acknowledges.Record(withACL(2, record.PolicyNotInForce)), peers.FromAcknowledgement))
		statetest.Must(b.cfg.Registry.Offer(changes.Record(withACL(2, record.Unfiltered)), peers.FromAcknowledgement))
		if !a.syncAll(t.Context(), []trust.GatewayID{b.cfg.Self.ID}) {
			t.Fatal("the exchange has failed")
		}
		for g, want := range map[*statetest.Gateway]byte{acknowledges: 1, changes: 2} {
			if r, _ := a.cfg.Registry.Get(g.ID); r.Policy[11] != want {
				t.Errorf("%d gateways: the record of %s has ACL %d, want %d", size, r.Chain.Certificate.Gateway, r.Policy[11], want)
			}
		}
		if a.cfg.Registry.Contents().Summary() != b.cfg.Registry.Contents().Summary() {
			t.Errorf("%d gateways: the contents still differ", size)
		}
	}
}
