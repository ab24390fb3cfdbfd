package overlay

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wire"
)

// news is what gossip carries beside memberlist's own: records, revocations and suspicions.
//
// Suspicions make views after a crash equal within seconds in a mesh of any
// size: the first who finds that a gateway does not answer says so, and all
// others ask it themselves before it would be its turn. Nothing else follows from
// one, so lies cost probes and small messages.
type news struct {
	*board
	registry *registry
	roster   *roster
	bulk     *rate.Limiter // of records that come many at once

	gossip interface {
		Broadcast(b []byte, key string) error
		Members() []GatewayID
		Join(peers []GatewayID)
	}
	prober interface {
		Accuse(GatewayID)
		Kick(GatewayID)
		Suspect(GatewayID)
	}
}

// heard takes what another gateway spreads.
func (n *news) heard(from GatewayID, b []byte) {
	switch b[0] {
	case byte(wire.Suspicion):
		n.heardSuspicion(from, b)
	case byte(wire.Revocation), byte(wire.Epoch):
		if err := n.registry.mergeRevocations([][]byte{b}); err != nil {
			n.log.Debug("revocation not taken", "err", err)
		}
	default:
		_, _ = n.registry.offer(b, "gossip")
	}
}

// mostRevoked is how many revocations are spread at a time. More are those of a gateway that
// catches up, and anti-entropy brings them to who lacks them.
const mostRevoked = 16

// revoked spreads revocations.
func (n *news) revoked(raws [][]byte) {
	for _, raw := range raws[:min(len(raws), mostRevoked)] {
		n.tell(slices.Clone(raw), string(raw))
	}
}

// record spreads a record. One that is too large for a datagram travels by
// anti-entropy alone.
func (n *news) record(r *record.Record) { n.tell(r.Raw, r.ID.String()) }

// Of records that come many at once some are passed on. All are those of a gateway that catches
// up: nobody else lacks them.
const bulkRate, bulkBurst = 1, 64

func (n *news) passOn(r *record.Record, how string) {
	if how != byDisk && how != byEntropy || n.bulk.Allow() {
		n.record(r)
	}
}

// suspect tells others that a gateway stopped answering, unless that is known.
func (n *news) suspect(id GatewayID) {
	if b, err := trust.EncodeSuspicion(id); err == nil && n.roster.isNews(id, false) {
		n.tell(b, "suspicion "+id.String())
	}
}

// heardSuspicion takes what another gateway says about one that answers here.
func (n *news) heardSuspicion(from GatewayID, b []byte) {
	id, witness, err := trust.DecodeTestimony(b)
	switch {
	case err != nil:
		n.count("suspicion.format")
	case witness != GatewayID{}:
		n.heardTestimony(from, witness, id)
	case n.roster.isNews(id, true):
		n.count("suspicion.news")
		n.prober.Suspect(id)
		n.tell(b, "suspicion "+id.String())
	}
}

// heardTestimony believes a gateway that says it of its own site, and could take the routes in
// any case. An earlier release passes on what others have put into its mouth.
func (n *news) heardTestimony(from, witness, id GatewayID) {
	by, known := n.registry.book.Get(from)
	of, _ := n.registry.book.Get(id)
	if !known || of == nil || from != witness || by.Capabilities&record.Witnesses == 0 || !sameSite(by.Chain, of.Chain) {
		n.count("suspicion.witness")
		return
	}
	n.prober.Accuse(id)
}

// Size implements gossip.Crowd.
func (n *news) Size() int {
	if !n.registry.large() {
		return 0
	}
	return n.registry.book.Len()
}

// Draw implements gossip.Crowd.
func (n *news) Draw(count int) []GatewayID { return n.registry.book.Draw(count, n.roster.answers) }

func (n *news) tell(b []byte, key string) {
	if err := n.gossip.Broadcast(b, key); err != nil {
		n.count("gossip.not-broadcast")
	}
}

// rejoinInterval is how often memberlist is told of a gateway that answers
// probes but is not among its members, for it never merges two halves by
// itself; and how often one that is among them and does not answer is asked.
const rejoinInterval = 2 * time.Second

// rejoinLoop keeps memberlist's view whole, for ever, and ours.
func (n *news) rejoinLoop(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(n.registry.paced(rejoinInterval/2 + rand.N(rejoinInterval))):
		}
		members := make(map[GatewayID]bool)
		for _, id := range n.gossip.Members() {
			members[id] = true
		}
		var absent, silent []GatewayID
		size := n.Size()
		for id, answers := range n.roster.answering() {
			switch {
			case answers && !members[id] && gossip.Near(n.registry.self.id, id, size):
				absent = append(absent, id)
			case !answers && members[id]:
				silent = append(silent, id)
			}
		}
		slices.SortFunc(absent, compareIDs)
		slices.SortFunc(silent, compareIDs)
		if len(absent) > 0 {
			n.gossip.Join([]GatewayID{absent[rand.IntN(len(absent))]})
		}
		if len(silent) > 0 {
			// Somebody reaches it. A hint that lies costs a probe now and then.
			n.prober.Kick(silent[rand.IntN(len(silent))])
		}
	}
}
