package gossip

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// spread sends broadcasts to a few random members in every round. memberlist would do that only when
// it has nothing to say itself, which after many have joined takes a minute, and as long as an
// attacker likes.
func (g *Gossip) spread(ctx context.Context) {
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
			case <-ticker.C: // that round is over
			default:
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		for _, id := range g.draw(g.cfg.Tuning.GossipNodes) {
			g.tell(id)
		}
	}
}

// draw returns n of Members, or all if they are fewer. It looks only at those that it draws.
func (g *Gossip) draw(n int) []trust.GatewayID {
	if g.crowd() > 0 {
		return g.cfg.Crowd.Draw(n)
	}
	list := g.list.Load()
	if list == nil {
		return nil
	}
	var drawn []trust.GatewayID
	for nodes := list.Members(); len(nodes) > 0 && len(drawn) < n; {
		i, last := rand.IntN(len(nodes)), len(nodes)-1
		if id, ok := g.stored(nodes[i]); ok {
			drawn = append(drawn, id)
		}
		nodes[i], nodes = nodes[last], nodes[:last]
	}
	return drawn
}

// tell sends one member as many broadcasts as fit into a packet.
func (g *Gossip) tell(peer trust.GatewayID) {
	messages := g.queue.take(MaxPacket-compoundOverhead, often(g.cfg.Tuning.Retransmit, g.numNodes()), time.Now())
	if len(messages) == 0 {
		return
	}
	for i, m := range messages {
		messages[i] = append([]byte{typeUser}, m...)
	}
	if g.transport.send(peer, join(messages)) == nil {
		g.count.add(packetsOut)
	}
}
