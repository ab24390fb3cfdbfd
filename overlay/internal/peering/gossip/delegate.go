package gossip

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// delegate implements memberlist's callbacks. memberlist calls most of them with its own locks held, so those methods
// only record the event and return. GetBroadcasts and NotifyPingComplete block on purpose.
type delegate Gossip

// NodeMeta is empty: we have no metadata.
func (d *delegate) NodeMeta(int) []byte { return nil }

// NotifyMsg is never called: the filter takes user messages out before memberlist, while their sender
// is known.
func (d *delegate) NotifyMsg([]byte) {}

// GetBroadcasts always returns nil, because runBroadcasts sends our messages.
//
// memberlist calls GetBroadcasts in every gossip round, five times a second, even if there is nothing to send.
// To spare an idle gateway those wake-ups, GetBroadcasts blocks in a round in which memberlist has no message of its own.
// Only in such a round is limit the space of a whole packet, and memberlist then holds no lock
// (see gossip and getBroadcasts in memberlist).
func (d *delegate) GetBroadcasts(_, limit int) [][]byte {
	roundIsEmpty := limit == packetBuffer-compoundOverhead
	if roundIsEmpty {
		pause := loop.Coarse(time.Second) // the pause must end, because no callback reports memberlist's own suspicions
		resumed, idle := (*Gossip)(d).idle()
		if idle {
			pause = loop.Aligned(idlePause) // ends together with the other timers of an idle gateway
		}
		select {
		case <-d.wakeMemberlist:
		case <-d.transport.done:
		case <-time.After(pause):
		case <-resumed:
		}
	}
	return nil
}

// NotifyPingComplete blocks while this member is idle, for about idlePause, and so delays memberlist's next probe.
// memberlist holds no lock meanwhile (see probeNode in memberlist).
func (d *delegate) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) {
	if resumed, idle := (*Gossip)(d).idle(); idle {
		select {
		case <-d.transport.done:
		case <-time.After(loop.Aligned(idlePause)):
		case <-resumed:
		}
	}
}

// AckPayload is empty.
func (d *delegate) AckPayload() []byte { return nil }

// LocalState is empty: records travel by anti-entropy, which does not depend on memberlist.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState is never called: the filter accepts no user state.
func (d *delegate) MergeRemoteState([]byte, bool) {}

var (
	errNotMember = errors.New("no stored gateway has this name and address")
	errFar       = errors.New("it is in another cell")
)

// NotifyAlive is called for every member before memberlist accepts that member, and refuses the members of other cells.
// The filter has already checked the member, but its record may have been removed since.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	signal(d.wakeMemberlist)
	if !d.transport.filter.isNode(n.Name, n.Addr, n.Port) || len(n.Meta) > MaxMeta {
		return errNotMember
	}
	id, _ := trust.ParseGatewayID(n.Name) // isNode has checked the name
	if !Near(d.cfg.Self, id, d.cfg.Crowd.Size()) {
		return errFar
	}
	return nil
}

// NotifyJoin is called when a member joins or returns.
func (d *delegate) NotifyJoin(n *memberlist.Node) { d.queueHint(n, true) }

// NotifyUpdate is called for new metadata, which is not used.
func (d *delegate) NotifyUpdate(*memberlist.Node) {}

// NotifyLeave is called when a member leaves or is declared dead.
func (d *delegate) NotifyLeave(n *memberlist.Node) { d.queueHint(n, false) }

// queueHint queues a hint for OnHint, in place of an undelivered hint about the same member. There are therefore at most
// as many queued hints as stored gateways.
func (d *delegate) queueHint(n *memberlist.Node, alive bool) {
	id, err := trust.ParseGatewayID(n.Name)
	if err != nil || id == d.cfg.Self {
		return
	}
	d.mu.Lock()
	d.hints[id] = alive
	d.mu.Unlock()
	signal(d.hintsNow)
	signal(d.wakeMemberlist)
}

// deliverHints passes the queued hints to OnHint, one at a time, until ctx ends.
func (g *Gossip) deliverHints(ctx context.Context) {
	for {
		select {
		case <-g.hintsNow:
		case <-ctx.Done():
			return
		}
		g.mu.Lock()
		hints := g.hints
		g.hints = make(map[trust.GatewayID]bool)
		g.mu.Unlock()
		for id, alive := range hints {
			if g.cfg.OnHint != nil {
				g.cfg.OnHint(id, alive)
			}
		}
	}
}
