package gossip

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// delegate is what memberlist calls, mostly with its own locks held: the
// methods copy, leave a note and return.
type delegate Gossip

// NodeMeta is empty: we have no metadata.
func (d *delegate) NodeMeta(int) []byte { return nil }

// NotifyMsg is never called: the filter takes user messages out before memberlist, while their sender
// is known.
func (d *delegate) NotifyMsg([]byte) {}

// GetBroadcasts has nothing for memberlist's packets: spread sends our messages. It holds up a gossip round in which
// memberlist has nothing to say either, so that an idle gateway does not wake up five times a second. Only such a round
// offers a whole packet, and it holds no lock (gossip and getBroadcasts in memberlist).
func (d *delegate) GetBroadcasts(_, limit int) [][]byte {
	if limit == packetBuffer-compoundOverhead {
		pause := loop.Coarse(time.Second) // memberlist does not announce its own suspicions
		resumed, idle := (*Gossip)(d).idle()
		if idle {
			pause = loop.Aligned(idlePause)
		}
		select {
		case <-d.news:
		case <-d.transport.done:
		case <-time.After(pause):
		case <-resumed:
		}
	}
	return nil
}

// NotifyPingComplete holds up the next probe of an idle member. memberlist holds no lock meanwhile (probeNode).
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

// NotifyAlive is called for every member before memberlist accepts it. The filter has checked it
// already, but its record may have gone since.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	signal(d.news)
	if !d.transport.filter.isNode(n.Name, n.Addr, n.Port) || len(n.Meta) > MaxMeta {
		return errNotMember
	}
	if id, _ := trust.ParseGatewayID(n.Name); !Near(d.cfg.Self, id, (*Gossip)(d).crowd()) {
		return errFar
	}
	return nil
}

// NotifyJoin is called when a member joins or returns.
func (d *delegate) NotifyJoin(n *memberlist.Node) { d.note(n, true) }

// NotifyUpdate is called for new metadata, which is not used.
func (d *delegate) NotifyUpdate(*memberlist.Node) {}

// NotifyLeave is called when a member leaves or is declared dead.
func (d *delegate) NotifyLeave(n *memberlist.Node) { d.note(n, false) }

// note replaces what was noted about a member before. There are at most as many notes as stored gateways.
func (d *delegate) note(n *memberlist.Node, alive bool) {
	id, err := trust.ParseGatewayID(n.Name)
	if err != nil || id == d.cfg.Self {
		return
	}
	d.mu.Lock()
	d.hints[id] = alive
	d.mu.Unlock()
	signal(d.hintsNow)
	signal(d.news)
}

// deliverHints passes notes on, one at a time.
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
