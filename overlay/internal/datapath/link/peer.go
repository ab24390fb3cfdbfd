package link

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// peer is another gateway with which this gateway shares keys.
type peer struct {
	id       trust.GatewayID
	public   PeerKeys    // the argument of the last SetPeer; guarded by Port.mu
	indexed  []keyID     // the peer's entries in Port.index; guarded by Port.mu
	keys     []*pairKeys // never empty, newest first; guarded by Port.mu
	endpoint *Endpoint
	counter  *gossipCounter
	boots    []*peerBoot // the latest boot first; guarded by Port.mu

	// heard has the pair key under which the peer replies, and is nil before the first reply. The Port sends under that
	// key, so that both sides understand each other while only one of them knows of a key change.
	heard        atomic.Pointer[heard]
	relays       atomic.Bool                 // the peer may deliver relayed datagrams
	relayData    atomic.Bool                 // the peer accepts typeRelayData
	probeTurn    atomic.Uint32               // counts probes, to rotate through the keys
	lastProbed   atomic.Int64                // when a probe of the peer was last answered, in Unix nanoseconds; 0: never
	keysSnapshot atomic.Pointer[[]*pairKeys] // the same as keys, for readers without Port.mu
}

// heard is the pair key of a peer's valid replies, and the time of the last reply under that key.
type heard struct {
	keys *pairKeys
	at   time.Time
}

// keyFallbackDelay is how long no reply must have used a pair key before an older key replaces it. A path in use is probed
// twice in that time.
const keyFallbackDelay = 10 * time.Second

// sendKeys returns the pair key of the peer's replies, or the newest key before the first reply.
func (pe *peer) sendKeys() *pairKeys {
	if h := pe.heard.Load(); h != nil {
		return h.keys
	}
	return (*pe.keysSnapshot.Load())[0]
}

// probeKeys returns the pair keys for the next probe. The caller sends one probe under each key that is not nil.
//
// There are two keys only during a key change, after the peer has replied: the key of those replies, and one of the
// other keys in turn. The newer key is first. Before the peer has replied, first rotates through all keys.
func (pe *peer) probeKeys() (first, second *pairKeys) {
	all := *pe.keysSnapshot.Load()
	h := pe.heard.Load()
	if len(all) == 1 {
		return all[0], nil
	}
	turn := int(pe.probeTurn.Add(1) - 1)
	if h == nil {
		return all[turn%len(all)], nil
	}
	heardIndex := slices.Index(all, h.keys)
	other := turn % (len(all) - 1) // an index into all without h.keys
	if other >= heardIndex {
		return h.keys, all[other+1]
	}
	return all[other], h.keys
}

// noteReply records that a valid reply has arrived under keys. A newer key replaces the key in use at once. An older key
// replaces the key in use only if no reply has used that key for keyFallbackDelay.
func (pe *peer) noteReply(keys *pairKeys) {
	now := time.Now()
	all := *pe.keysSnapshot.Load()
	h := pe.heard.Load()
	if !slices.Contains(all, keys) {
		return // SetPeer has dropped the key meanwhile
	}
	if h != nil && now.Sub(h.at) < keyFallbackDelay && slices.Index(all, keys) > slices.Index(all, h.keys) {
		return
	}
	pe.heard.Store(&heard{keys, now})
}

// LastProbed returns when this gateway last answered a probe of a peer, or the zero time. A replayed probe counts too, so
// the result is only a hint. Safe for concurrent use.
func (p *Port) LastProbed(id trust.GatewayID) time.Time {
	pe := p.peer(id)
	if pe == nil {
		return time.Time{}
	}
	at := pe.lastProbed.Load()
	if at == 0 {
		return time.Time{}
	}
	return time.Unix(0, at)
}

// keyOwner is the peer and key of a key ID. session is nil for probe keys.
type keyOwner struct {
	peer    *peer
	keys    *pairKeys
	session *session
	until   time.Time // when the key expires; zero if it does not
}

// hasLiveSession reports whether the key is a gossip key that is still accepted. The keys of a peer's previous boot expire.
func (o *keyOwner) hasLiveSession() bool {
	if o.session == nil {
		return false
	}
	return o.until.IsZero() || !time.Now().After(o.until)
}

// lookup finds the owner of a key ID.
func (p *Port) lookup(id keyID) (keyOwner, bool) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	o, ok := p.index[id]
	return o, ok
}

func (p *Port) peer(id trust.GatewayID) *peer {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.peers[id]
}

// SetPeer makes a gateway a peer, or changes the keys of a peer. It is the only place of key agreement, which takes two
// X25519 operations, and up to eight during key changes. Pair keys that stay keep their state. SetPeer fails for keys of
// low order, and for the keys of this gateway. Safe for concurrent use.
func (p *Port) SetPeer(keys PeerKeys) error {
	if keys.Identity == p.own.Identity || keys.ID == p.own.ID {
		return fmt.Errorf("peer %s: %w", keys.ID.Short(), errOwnKeys)
	}
	if p.hasPeerKeys(keys) {
		return nil
	}
	agreed, err := agree(p.mesh, &p.own, &keys)
	if err != nil {
		return fmt.Errorf("peer %s: %w", keys.ID.Short(), err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[keys.ID]
	if pe == nil {
		pe = &peer{id: keys.ID, endpoint: p.endpointLocked(keys.ID), counter: p.gossipCounterLocked(keys.ID)}
	}
	if err := pe.setKeysLocked(agreed, p.own.Boot); err != nil {
		return fmt.Errorf("peer %s: %w", keys.ID.Short(), err)
	}
	pe.public = keys
	pe.relays.Store(keys.Relays)
	pe.relayData.Store(keys.RelayData)
	pe.endpoint.ecn.Store(keys.ECN)
	p.peers[keys.ID] = pe
	p.indexLocked(pe)
	return nil
}

// hasPeerKeys reports whether a peer already has exactly these keys. That is the usual case, because most new records of
// a gateway change something other than the keys.
func (p *Port) hasPeerKeys(keys PeerKeys) bool {
	pe := p.peer(keys.ID)
	if pe == nil {
		return false
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	return pe.public == keys
}

var errOwnKeys = errors.New("keys of this gateway")

// setKeysLocked replaces the peer's pair keys by agreed. A key that stays keeps its object, and thereby its sessions.
func (pe *peer) setKeysLocked(agreed []*pairKeys, own trust.BootID) error {
	for i, k := range agreed {
		for _, before := range pe.keys {
			if before.key == k.key {
				agreed[i] = before
			}
		}
	}
	for _, st := range pe.boots {
		if err := st.derive(own, agreed); err != nil {
			return err
		}
	}
	pe.keys = agreed
	pe.keysSnapshot.Store(&agreed)
	if h := pe.heard.Load(); h != nil && !slices.Contains(agreed, h.keys) {
		pe.heard.Store(nil)
	}
	return nil
}

// RemovePeer forgets the keys and the path of a peer. Its virtual endpoint stays
// valid and leads nowhere. Safe for concurrent use.
func (p *Port) RemovePeer(id trust.GatewayID) {
	defer p.hops.setPath(id, netip.AddrPort{})
	defer p.secondPorts.forget(id, via.Path{})
	if p.tunnels != nil {
		p.tunnels.Expel(id)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.endpoints[id]; e != nil {
		e.path.Store(nil)
	}
	if pe, ok := p.peers[id]; ok {
		delete(p.peers, id)
		p.unindexLocked(pe)
		p.relayEndpoints.forget(id)
	}
}

// indexLocked rebuilds the entries of a peer in the table of key IDs: the probe keys, and the gossip keys of the two
// latest boots.
func (p *Port) indexLocked(pe *peer) {
	p.unindexLocked(pe)
	put := func(id keyID, o keyOwner) {
		p.index[id] = o
		pe.indexed = append(pe.indexed, id)
	}
	for _, k := range pe.keys {
		put(k.receiveID, keyOwner{peer: pe, keys: k})
	}
	for i, st := range pe.boots {
		isPresent := i == 0
		isPrevious := i == 1 && !st.until.IsZero()
		if !isPresent && !isPrevious {
			break
		}
		for _, s := range st.sessions {
			put(s.keys.receiveID, keyOwner{peer: pe, keys: s.pair, session: s, until: st.until})
		}
	}
}

// unindexLocked takes the key IDs of a peer out of the table.
func (p *Port) unindexLocked(pe *peer) {
	for _, id := range pe.indexed {
		if p.index[id].peer == pe {
			delete(p.index, id)
		}
	}
	pe.indexed = pe.indexed[:0]
}

// gossipCounterLocked returns the counter for a gateway, and creates the counter on first use.
func (p *Port) gossipCounterLocked(id trust.GatewayID) *gossipCounter {
	c := p.gossipCounters[id]
	if c == nil {
		c = new(gossipCounter)
		p.gossipCounters[id] = c
	}
	return c
}

// SetPath sets where packets and gossip for a peer go. With the zero value they are dropped and
// counted. Only the prober calls it, because setting a path redirects the peer's traffic. Safe for
// concurrent use.
func (p *Port) SetPath(id trust.GatewayID, way via.Path) {
	to := way.Name()
	p.resolveRelay(id, way)
	p.hops.setPath(id, to)
	var r *route
	p.mu.Lock()
	e := p.endpointLocked(id)
	if to.IsValid() && to.Port() != 0 {
		r = &route{path: way, endpoint: p.sources.forTraffic(p.sock, to)}
	}
	e.path.Store(r)
	p.mu.Unlock()
	e.sendResponse()
}

// SetLeg sets a path without a relay to a peer whose own path is relayed. Relayed datagrams to or through that peer use
// the leg, because a datagram passes at most one relay. The zero value removes the leg.
// Only the prober calls SetLeg. Safe for concurrent use.
func (p *Port) SetLeg(id trust.GatewayID, leg via.Path) {
	var r *route
	if leg.IsValid() {
		r = &route{path: leg, endpoint: p.sources.forTraffic(p.sock, leg.Name())}
	}
	if pe := p.peer(id); pe != nil {
		pe.endpoint.leg.Store(r)
	}
}

// adoptSource records the local address at which a valid reply has arrived. If the reply came on the peer's current path,
// the path sends from that address.
func (p *Port) adoptSource(pe *peer, from conn.Endpoint) {
	back := p.sources.noteReply(p.sock, from)
	r := pe.endpoint.path.Load()
	if r != nil && r.path == pathOf(from) && r.endpoint != back {
		pe.endpoint.path.CompareAndSwap(r, &route{path: r.path, endpoint: back}) // a concurrent SetPath wins
	}
}

// ClearSources reports that addresses or routes of the host changed, so that source addresses are
// learnt again. Safe for concurrent use.
func (p *Port) ClearSources() {
	p.stream.forgetSources()
	p.sources.invalidate()
}

// ResetSources lets the kernel choose the source address again for the remote addresses that rerouted selects, because
// their packets take another uplink. The new uplink would drop packets from the old uplink's address (RFC 2827), and also
// the ARP requests that those packets cause (arp_announce in the kernel's ip-sysctl.rst). Safe for concurrent use.
func (p *Port) ResetSources(rerouted func(netip.Addr) bool) {
	p.stream.forgetSources()
	p.sources.forget(rerouted)
	p.mu.RLock()
	defer p.mu.RUnlock()
	for _, e := range p.endpoints {
		for _, current := range [...]*atomic.Pointer[route]{&e.path, &e.leg} {
			if r := current.Load(); r != nil && rerouted(r.path.Name().Addr()) {
				current.CompareAndSwap(r, &route{path: r.path, endpoint: p.sock.endpoint(r.path.Name())}) // a concurrent reply wins
			}
		}
	}
}

// route is where a virtual endpoint leads. Immutable.
type route struct {
	path     via.Path
	endpoint conn.Endpoint
}
