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

// peer is another gateway with whom we share keys.
type peer struct {
	id       trust.GatewayID
	public   PeerKeys    // that keys were derived from; guarded by Port.mu
	indexed  []keyID     // its entries in Port.index; guarded by Port.mu
	keys     []*pairKeys // never empty, newest first; guarded by Port.mu
	endpoint *Endpoint
	counter  *gossipCounter
	starts   []*start // the present one first; guarded by Port.mu

	// heard says under which key replies come, nil before the first. What we
	// send uses it, so that a peer which has not learnt of our new keys, or of
	// whose new keys we have not learnt, is understood.
	heard     atomic.Pointer[heard]
	relays    atomic.Bool                 // it may deliver relayed datagrams
	relayData atomic.Bool                 // PeerKeys.RelayData
	turn      atomic.Uint32               // of probes over all keys
	asked     atomic.Int64                // when its last probe was answered, in Unix nanoseconds; 0: never
	all       atomic.Pointer[[]*pairKeys] // keys, to be read without Port.mu
}

// heard is the key of replies that count, and when the last of them came.
type heard struct {
	keys *pairKeys
	at   time.Time
}

// heardFor is how long a key must have been silent before an older one takes its
// place: two probes of a path in use.
const heardFor = 10 * time.Second

// sendKeys picks the key for gossip.
func (pe *peer) sendKeys() *pairKeys {
	if h := pe.heard.Load(); h != nil {
		return h.keys
	}
	return (*pe.all.Load())[0]
}

// probeKeys picks the keys for a probe. There are two during a key change, once the peer was heard:
// that of its replies, and the others in turn; the newer one first. Before that, and to addresses that
// have not answered yet, one.
func (pe *peer) probeKeys() (first, second *pairKeys) {
	all := *pe.all.Load()
	h := pe.heard.Load()
	if len(all) == 1 {
		return all[0], nil
	}
	turn := int(pe.turn.Add(1) - 1)
	if h == nil {
		return all[turn%len(all)], nil
	}
	at := slices.Index(all, h.keys)
	other := turn % (len(all) - 1)
	if other >= at {
		return h.keys, all[other+1]
	}
	return all[other], h.keys
}

// hear notes that a reply under keys counted. A newer key replaces an older one
// at once, an older one only a key that has fallen silent.
func (pe *peer) hear(keys *pairKeys) {
	now := time.Now()
	all := *pe.all.Load()
	h := pe.heard.Load()
	if !slices.Contains(all, keys) {
		return // dropped meanwhile
	}
	if h != nil && now.Sub(h.at) < heardFor && slices.Index(all, keys) > slices.Index(all, h.keys) {
		return
	}
	pe.heard.Store(&heard{keys, now})
}

// LastProbed returns when a probe of a peer was answered last, zero if none was. A
// replayed probe counts too, so it is a hint only. Safe for concurrent use.
func (p *Port) LastProbed(id trust.GatewayID) time.Time {
	pe := p.peer(id)
	if pe == nil {
		return time.Time{}
	}
	at := pe.asked.Load()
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
	until   time.Time // zero: no end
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

// SetPeer makes a gateway a peer, or changes the keys of one. It agrees on the
// pair key, two X25519 operations (up to eight during key changes), and is the
// only place where that happens. Keys that stay keep their state. It fails for
// keys of low order and for this gateway itself. Safe for concurrent use.
func (p *Port) SetPeer(keys PeerKeys) error {
	if keys.Identity == p.own.Identity || keys.ID == p.own.ID {
		return fmt.Errorf("peer %s: %w", keys.ID.Short(), errOwnKeys)
	}
	if p.has(keys) {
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

// has reports whether a peer has exactly these keys. Most records of a gateway
// differ in other things.
func (p *Port) has(keys PeerKeys) bool {
	pe := p.peer(keys.ID)
	if pe == nil {
		return false
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	return pe.public == keys
}

var errOwnKeys = errors.New("keys of this gateway")

// setKeysLocked replaces the keys and keeps those that are the same.
func (pe *peer) setKeysLocked(agreed []*pairKeys, own trust.BootID) error {
	for i, k := range agreed {
		for _, before := range pe.keys {
			if before.k == k.k {
				agreed[i] = before
			}
		}
	}
	for _, st := range pe.starts {
		if err := st.derive(own, agreed); err != nil {
			return err
		}
	}
	pe.keys = agreed
	pe.all.Store(&agreed)
	if h := pe.heard.Load(); h != nil && !slices.Contains(agreed, h.keys) {
		pe.heard.Store(nil)
	}
	return nil
}

// RemovePeer forgets the keys and the path of a peer. Its virtual endpoint stays
// valid and leads nowhere. Safe for concurrent use.
func (p *Port) RemovePeer(id trust.GatewayID) {
	defer p.hops.note(id, netip.AddrPort{})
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

// indexLocked rebuilds the entries of a peer in the table of key IDs.
func (p *Port) indexLocked(pe *peer) {
	p.unindexLocked(pe)
	put := func(id keyID, o keyOwner) {
		p.index[id] = o
		pe.indexed = append(pe.indexed, id)
	}
	for _, k := range pe.keys {
		put(k.receiveID, keyOwner{peer: pe, keys: k})
	}
	for i, st := range pe.starts {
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
	p.reveal(id, way)
	p.hops.note(id, to)
	var r *route
	p.mu.Lock()
	e := p.endpointLocked(id)
	if to.IsValid() && to.Port() != 0 {
		r = &route{path: way, endpoint: p.sources.to(p.sock, to)}
	}
	e.path.Store(r)
	p.mu.Unlock()
	e.sendResponse()
}

// SetLeg sets the path without a relay that carries relayed datagrams to a peer while its own path is relayed;
// the zero value: none. Only the prober calls it. Safe for concurrent use.
func (p *Port) SetLeg(id trust.GatewayID, leg via.Path) {
	var r *route
	if leg.IsValid() {
		r = &route{path: leg, endpoint: p.sources.to(p.sock, leg.Name())}
	}
	if pe := p.peer(id); pe != nil {
		pe.endpoint.leg.Store(r)
	}
}

// follow makes the path of a peer use the local address at which its reply arrived.
func (p *Port) follow(pe *peer, from conn.Endpoint) {
	back := p.sources.answered(p.sock, from)
	r := pe.endpoint.path.Load()
	if r != nil && r.path == pathOf(from) && r.endpoint != back {
		pe.endpoint.path.CompareAndSwap(r, &route{path: r.path, endpoint: back}) // else SetPath was faster
	}
}

// ClearSources reports that addresses or routes of the host changed, so that source addresses are
// learnt again. Safe for concurrent use.
func (p *Port) ClearSources() {
	p.stream.forgetSources()
	p.sources.invalidate()
}

// ResetSources leaves the source address for these remote addresses to the kernel again, because their packets
// take another uplink now. That uplink would drop packets from the address of the last one (RFC 2827), and with them
// the ARP requests that they cause (arp_announce in the kernel's ip-sysctl.rst). Safe for concurrent use.
func (p *Port) ResetSources(rerouted func(netip.Addr) bool) {
	p.stream.forgetSources()
	p.sources.forget(rerouted)
	p.mu.RLock()
	defer p.mu.RUnlock()
	for _, e := range p.endpoints {
		for _, current := range [...]*atomic.Pointer[route]{&e.path, &e.leg} {
			if r := current.Load(); r != nil && rerouted(r.path.Name().Addr()) {
				current.CompareAndSwap(r, &route{path: r.path, endpoint: p.sock.endpoint(r.path.Name())}) // else a reply was faster
			}
		}
	}
}

// route is where a virtual endpoint leads. Immutable.
type route struct {
	path     via.Path
	endpoint conn.Endpoint
}
