package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// peer is what this run has seen of another gateway.
type peer struct {
	boot      trust.BootID
	proven    bool // answered a challenge since the start
	alive     bool
	relay     GatewayID // through which it is reached; zero: none
	placed    bool      // it is reached by UDP, without a relay
	mtu       int       // of its path, as measured
	steady    bool      // alive, and for long enough to carry routes that others could
	since     time.Time
	suspected time.Time           // when somebody last said that it is gone, and that was news
	wg        trust.ExchangeKey   // the key that the device has for it
	keys      []trust.ExchangeKey // its WireGuard keys whose private half it has shown to hold, at most two
	seen      netip.AddrPort      // where its last introduction came from
}

// set tells the link and the path prover about a gateway, or to forget it.
func (o *roster) set(r *record.Record) {
	if r.Left || o.registry.revocations.Revoked(r.Chain) {
		o.forget(r.ID)
		return
	}
	relays := relays(r)
	err := o.port.SetPeer(link.PeerKeys{
		ID:                r.ID,
		Identity:          r.Chain.Certificate.Identity,
		Link:              r.Link,
		WireGuard:         r.WireGuard,
		PreviousLink:      r.PreviousLink,
		PreviousWireGuard: r.PreviousWireGuard,
		Relays:            relays,
	})
	if err != nil {
		o.count("peer.keys")
		o.log.Debug("keys of a peer refused", "peer", r.Chain.Certificate.Gateway, "err", err)
		return
	}
	o.mu.Lock()
	state := o.peers[r.ID]
	if state == nil {
		state = &peer{}
		o.peers[r.ID] = state
	}
	state.keys = slices.DeleteFunc(state.keys, func(k trust.ExchangeKey) bool { return k != r.WireGuard && k != r.PreviousWireGuard })
	mtu := state.mtu
	unproven := state.proven && !slices.Contains(state.keys, r.WireGuard)
	o.mu.Unlock()
	o.port.SetFits(r.ID, fits(r, mtu))
	o.listed(r)
	o.prover.SetLines(r.ID, o.lines(r))
	o.prover.SetRelay(r.ID, relays)
	o.prover.SetRests(r.ID, r.Capabilities&record.Rests != 0)
	if unproven {
		o.prover.Kick(r.ID)
	}
}

// keyProven notes that a peer answered a challenge under one of its WireGuard
// keys. Until it has, the key in its record may be somebody else's.
func (o *roster) keyProven(id GatewayID, key trust.ExchangeKey) {
	o.mu.Lock()
	state := o.peers[id]
	fresh := state != nil && !slices.Contains(state.keys, key)
	if fresh {
		state.keys = append(state.keys, key)
	}
	o.mu.Unlock()
	if fresh {
		o.changed()
	}
}

// provenKeyLocked returns the WireGuard key that a gateway may be configured with:
// the present one of its record, or the previous one while that alone is proven.
func (o *roster) provenKeyLocked(r *record.Record) (trust.ExchangeKey, bool) {
	state := o.peers[r.ID]
	for _, key := range [...]trust.ExchangeKey{r.WireGuard, r.PreviousWireGuard} {
		if state != nil && slices.Contains(state.keys, key) {
			return key, true
		}
	}
	return r.WireGuard, false
}

// configured notes which keys the device has.
func (o *roster) configured(peers []engine.Peer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, p := range peers {
		if state := o.peers[p.ID]; state != nil {
			state.wg = p.WireGuard
		}
	}
}

// forget takes a gateway that left, was revoked or expired out of every part.
func (o *roster) forget(id GatewayID) {
	o.prover.RemovePeer(id)
	o.port.RemovePeer(id)
	o.gone(id)
	o.mu.Lock()
	delete(o.peers, id)
	delete(o.observed, id)
	o.mu.Unlock()
	o.changed()
}

// pathChanged is called by the prover: packets to a peer take another way, or
// it stopped answering.
func (o *roster) pathChanged(id GatewayID, p path.Path, ok bool) {
	r, known := o.registry.book.Get(id)
	if !known {
		return
	}
	o.mu.Lock()
	state := o.peers[id]
	if state == nil {
		o.mu.Unlock()
		return
	}
	wasAlive := state.alive
	placed := ok && p.Way.IsDirect()
	moved := ok && (state.relay != p.Relay || state.placed != placed || placed && o.saved[id] != p.Way.Addr())
	state.alive = ok && p.Alive
	steadied := state.steady != (ok && p.Steady)
	state.steady = ok && p.Steady
	fresh, narrowed := ok && !state.proven, false
	if ok {
		narrowed = state.mtu != p.MTU
		state.proven, state.relay, state.placed, state.mtu = true, p.Relay, placed, p.MTU
		if placed {
			o.saved[id] = p.Way.Addr()
		}
	}
	if wasAlive != state.alive {
		state.since = o.self.now()
	}
	alive := state.alive
	o.mu.Unlock()

	o.port.SetFits(id, fits(r, p.MTU))
	changed := o.changed
	if p.Unmissed {
		changed = o.faded
	}
	if steadied || narrowed {
		changed()
	}
	if ok {
		o.port.SetPath(id, p.Way)
	}
	if alive != wasAlive {
		o.turned(id, alive)
	}
	if fresh {
		// One of the two may have been away: what it missed comes at once.
		o.met()
	}
	e := o.event(r, p)
	switch {
	case alive && !wasAlive:
		if !o.inDevice(id) {
			// Not usable before the device knows it: announce tells then.
			o.changed()
			o.moved()
			return
		}
		e.Kind = EventPeerUp
		o.log.Info("peer up", "peer", e.Gateway, "site", e.Site, "path", e.Path, "rtt", p.RTT)
	case !alive && wasAlive:
		e.Kind = EventPeerDown
		o.log.Warn("peer does not answer", "peer", e.Gateway, "site", e.Site, "path", e.Path)
	case moved:
		e.Kind = EventPathChanged
		o.log.Info("path changed", "peer", e.Gateway, "site", e.Site, "path", e.Path, "relay", e.Relay, "rtt", p.RTT)
	default:
		return
	}
	o.events.emit(e)
	changed()
	if moved {
		o.moved()
	}
}

// event is one about the path to a gateway, without its kind.
func (o *roster) event(r *record.Record, p path.Path) Event {
	c := r.Chain.Certificate
	e := Event{Gateway: c.Gateway, Site: c.Site, Path: o.shown(p), TLS: p.Way.IsLine()}
	if p.Relay != (GatewayID{}) {
		e.Relay = o.registry.nameOf(p.Relay)
	}
	return e
}

// shown is what people are shown of a path: where the next gateway is, be it the peer
// or a relay.
func (o *roster) shown(p path.Path) netip.AddrPort {
	switch {
	case p.Relay != (GatewayID{}):
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.saved[p.Relay]
	case p.Way.IsLine():
		return o.port.LineEnd(p.Way)
	}
	return p.Way.Addr()
}

// bootSeen is called with the boot ID that a peer spoke with under its pair key.
// It reports whether it was a new one.
func (o *roster) bootSeen(id GatewayID, boot trust.BootID) bool {
	o.mu.Lock()
	state := o.peers[id]
	if state == nil || state.boot == boot {
		o.mu.Unlock()
		return false
	}
	restarted := state.boot != trust.BootID{}
	state.boot = boot
	key := state.wg
	o.mu.Unlock()

	if err := o.port.SetBoot(id, boot); err != nil {
		o.log.Debug("gossip keys of a peer not made", "peer", id.Short(), "err", err)
	}
	if !restarted {
		return true
	}
	// The peer has lost its WireGuard session: without a new handshake packets
	// would vanish until ours times out (design: boot IDs).
	o.restarted(id, key)
	o.prover.Kick(id)
	if r, ok := o.registry.book.Get(id); ok {
		o.events.emit(Event{Kind: EventPeerRestart, Gateway: r.Chain.Certificate.Gateway, Site: r.Chain.Certificate.Site})
		o.log.Info("peer restarted", "peer", r.Chain.Certificate.Gateway, "site", r.Chain.Certificate.Site)
	}
	return true
}

// observedAt is called when a peer answered a probe and said where it saw the
// probe come from.
func (o *roster) observedAt(id GatewayID, mine netip.AddrPort) {
	o.mu.Lock()
	changed := o.observed[id] != mine
	o.observed[id] = mine
	o.mu.Unlock()
	if changed {
		o.placed()
	}
}

// cameFrom takes in where the introduction of a gateway came from. It is asked at
// once, there too.
func (o *roster) cameFrom(id GatewayID, way via.Way) {
	from := way.Addr()
	if !from.IsValid() { // no place to ask at
		return
	}
	o.mu.Lock()
	state := o.peers[id]
	fresh := state != nil && state.seen != from
	if fresh {
		state.seen = from
	}
	o.mu.Unlock()
	if newest, ok := o.registry.book.Get(id); ok && fresh {
		o.listed(newest)
	}
	o.prover.Kick(id)
}

// stopped is told that a gateway has said that it stops. Such a one says so to those
// that it has a stream connection with. They ask it at once, instead of when it is its
// turn, and people see a planned stop, not a crash. The rest follows from its silence
// alone.
func (o *roster) stopped(id GatewayID) {
	r, ok := o.registry.book.Get(id)
	if !ok {
		return
	}
	c := r.Chain.Certificate
	o.warn(farewell(id), fmt.Sprintf("gateway %s of site %s was stopped there, at %s", c.Gateway, c.Site, o.self.now().Local().Format("2006-01-02 15:04 MST")))
	o.prover.Ask(id)
}

// back is told that a gateway answers again, or is forgotten.
func (o *roster) back(id GatewayID) { o.warn(farewell(id), "") }

// farewell is the cause of the warning about a gateway that was stopped.
func farewell(id GatewayID) string { return "stopped " + id.Short() }
