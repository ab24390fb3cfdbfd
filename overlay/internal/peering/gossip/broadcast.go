package gossip

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// runBroadcasts sends the queued broadcasts to a few random members in every round, until ctx ends.
// memberlist would send user messages only in the space that its own messages leave free. After many members have
// joined, that can take a minute, and an attacker could prolong the delay at will.
func (g *Gossip) runBroadcasts(ctx context.Context) {
	ticker := time.NewTicker(g.cfg.Tuning.Gossip) // it wakes nothing while no goroutine waits for it
	defer ticker.Stop()
	for {
		for g.queue.len() == 0 {
			select {
			case <-g.queued:
			case <-ctx.Done():
				return
			}
			select {
			case <-ticker.C: // discard a tick from the time when the queue was empty
			default:
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		for _, id := range g.cfg.Crowd.Draw(g.cfg.Tuning.GossipNodes) {
			if g.queue.len() > 0 && g.cfg.Control.Allow(budget.Gossip, MaxPacket) {
				g.sendBroadcasts(id)
			}
		}
	}
}

// sendBroadcasts sends one member as many broadcasts as fit into a packet.
func (g *Gossip) sendBroadcasts(peer trust.GatewayID) {
	members := g.cfg.Crowd.Size()
	limit := func(length int) int { return retransmitLimit(g.cfg.Tuning.Retransmit, members, length) }
	messages := g.queue.take(MaxPacket-compoundOverhead, limit, time.Now())
	if len(messages) == 0 {
		return
	}
	for i, m := range messages {
		messages[i] = append([]byte{typeUser}, m...)
	}
	if g.transport.send(peer, packMessages(messages)) == nil {
		g.count.add(packetsOut)
	}
}
