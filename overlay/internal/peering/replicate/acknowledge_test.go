package replicate

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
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
