package link

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/traversal/via"
)

// A relayed datagram (docs/protocol.md, section 6). Its seal is that of gossip between the
// two ends of this leg, over everything and with nothing inside: what is relayed has been
// sealed for its receiver.
//
//	0      1         2                10           18           26      42            58               74
//	+------+---------+-----------------+------------+------------+-------+-------------+----------------+------
//	| 0xA0 | version |   mesh tag[8]   |  key ID[8] |  counter   | seal  |  from[16]   |     to[16]     | …
//	+------+---------+-----------------+------------+------------+-------+-------------+----------------+------
const (
	typeRelay = 0xA0

	relaySealAt = counterAt + counterLen
	relayFromAt = relaySealAt + sealOverhead
	relayToAt   = relayFromAt + len(trust.GatewayID{})
	relayAt     = relayToAt + len(trust.GatewayID{})

	// RelayOverhead is how many bytes the relay header adds to a datagram.
	RelayOverhead = relayAt
)

// relayed is the endpoint of a gateway behind a relay. Immutable.
type relayed struct {
	relay, peer trust.GatewayID
	addr        netip.AddrPort
	ecn         byte         // of the datagram that it came with
	variants    *[4]*relayed // by ecn
}

// TOS is what udp.TOSOf returns.
func (e *relayed) TOS() byte { return e.ecn }

// with returns the endpoint for a datagram with a TOS byte. e is from relayEndpoints.note.
func (e *relayed) with(tos byte) *relayed { return e.variants[tos&udp.ECNMask] }

func (*relayed) ClearSrc()             {}
func (*relayed) SrcToString() string   { return "" }
func (*relayed) SrcIP() netip.Addr     { return netip.Addr{} }
func (e *relayed) DstToString() string { return e.addr.String() }
func (e *relayed) DstToBytes() []byte  { return addrPortBytes(e.addr) }
func (e *relayed) DstIP() netip.Addr   { return e.addr.Addr() }

// relayEndpoints are the endpoints behind relays that were in use, by their address.
type relayEndpoints struct {
	mu sync.RWMutex // guards at
	at map[netip.AddrPort]*relayed
}

// find returns the endpoint of an address; an unknown one leads nowhere.
func (d *relayEndpoints) find(addr netip.AddrPort) *relayed {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if e := d.at[addr]; e != nil {
		return e
	}
	return &relayed{addr: addr}
}

// note makes an endpoint known.
func (d *relayEndpoints) note(relay, peer trust.GatewayID) *relayed {
	addr := via.Relayed(relay, peer).Name()
	d.mu.Lock()
	defer d.mu.Unlock()
	if known := d.at[addr]; known != nil {
		return known
	}
	if d.at == nil {
		d.at = make(map[netip.AddrPort]*relayed)
	}
	variants := new([4]*relayed)
	for ecn := range byte(len(variants)) {
		variants[ecn] = &relayed{relay: relay, peer: peer, addr: addr, ecn: ecn, variants: variants}
	}
	d.at[addr] = variants[udp.NotECT]
	return d.at[addr]
}

// forget drops what has to do with a gateway.
func (d *relayEndpoints) forget(id trust.GatewayID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for addr, e := range d.at {
		if e.relay == id || e.peer == id {
			delete(d.at, addr)
		}
	}
}

// reveal finds the relay, if any, of a path to a peer.
func (p *Port) reveal(peer trust.GatewayID, way via.Path) {
	if !way.IsRelayed() || p.relayEndpoints.find(way.Name()).peer == peer {
		return
	}
	p.mu.RLock()
	var relay trust.GatewayID
	for id := range p.peers {
		if via.Relayed(id, peer) == way {
			relay = id
		}
	}
	p.mu.RUnlock()
	if relay != (trust.GatewayID{}) {
		p.relayEndpoints.note(relay, peer)
	}
}

// envelopes is the buffer of a batch that is sent to or through a relay.
type envelopes struct {
	data []byte
	list [][]byte
	mac  [sealOverhead]byte
	to   conn.Endpoint // of list
	how  udp.Options   // of list

	// The last receiver in a relay.
	next leg
	now  time.Time
}

// leg leads from here to one gateway, directly.
type leg struct {
	peer     *peer
	session  *session
	endpoint conn.Endpoint
}

var manyEnvelopes = sync.Pool{New: func() any { return new(envelopes) }}

func (e *envelopes) put() {
	clear(e.list)
	*e = envelopes{data: e.data[:0], list: e.list[:0]}
	manyEnvelopes.Put(e)
}

// direct is the path to a gateway without a relay, if there is one.
func (p *Port) direct(to trust.GatewayID) (leg, bool) {
	pe, s, err := p.gossipSession(to)
	if err != nil {
		return leg{}, false
	}
	r := pe.endpoint.path.Load()
	if r != nil && r.path.IsRelayed() {
		r = pe.endpoint.leg.Load()
	}
	if r == nil {
		return leg{}, false
	}
	return leg{pe, s, r.endpoint}, true
}

// sendRelayed sends datagrams through a relay. Without a path to the relay they are dropped, as a
// network does.
func (p *Port) sendRelayed(bufs [][]byte, to *relayed, o udp.Options) (udp.Result, error) {
	relay, ok := p.direct(to.relay)
	if !ok {
		p.counters.noPath.Add(uint64(len(bufs)))
		return udp.All(len(bufs), nil)
	}
	o.Flow = flowOf(to.peer)
	if !relay.peer.endpoint.ecn.Load() {
		o.TOS &^= udp.ECNMask
	}
	size := 0
	for _, b := range bufs {
		size += relayAt + len(b)
	}
	e := manyEnvelopes.Get().(*envelopes)
	defer e.put()
	e.data = slices.Grow(e.data, size)[:size]
	rest := e.data
	for _, b := range bufs {
		d := rest[: relayAt+len(b) : relayAt+len(b)]
		rest = rest[len(d):]
		copy(d[relayAt:], b)
		p.address(e, d, relay, p.own.ID, to.peer)
		e.list = append(e.list, d)
	}
	return p.sock.write(e.list, relay.endpoint, o)
}

// flowOf is the udp.Options.Flow of what is relayed to or from a gateway. It is even and not zero.
func flowOf(id trust.GatewayID) uint64 { return binary.BigEndian.Uint64(id[:])<<2 | 2 }

// address writes the header of a relayed datagram for one leg.
func (p *Port) address(e *envelopes, d []byte, l leg, from, to trust.GatewayID) {
	clear(d[:relayFromAt])
	begin(d, typeRelay)
	copy(d[headerLen:], l.session.keys.sendID[:])
	counter := l.peer.counter.Add(1)
	binary.BigEndian.PutUint64(d[counterAt:], counter)
	copy(d[relayFromAt:], from[:])
	copy(d[relayToAt:], to[:])
	nonce := gossipNonce(counter)
	l.session.keys.send.Seal(e.mac[:0], nonce[:], nil, d)
	copy(d[relaySealAt:], e.mac[:])
	p.tags.put(d[:relayAt])
}

// unseal authenticates a relayed datagram and returns the sender of this leg. The mesh tag covers only
// the header; the AEAD covers the rest.
func (p *Port) unseal(e *envelopes, b []byte) *peer {
	c := &p.counters
	if !p.headed(b, relayAt) {
		return nil
	}
	owner, ok := p.lookup(keyID(b[headerLen:counterAt]))
	if !ok || owner.session == nil || (!owner.until.IsZero() && time.Now().After(owner.until)) {
		c.unknownKey.Add(1)
		return nil
	}
	counter := binary.BigEndian.Uint64(b[counterAt:])
	nonce := gossipNonce(counter)
	copy(e.mac[:], b[relaySealAt:])
	clear(b[tagAt:headerLen])
	clear(b[relaySealAt:relayFromAt])
	if _, err := owner.session.keys.receive.Open(nil, nonce[:], e.mac[:], b); err != nil {
		c.seal.Add(1)
		return nil
	}
	if !owner.session.fresh(counter) {
		c.replay.Add(1)
		return nil
	}
	return owner.peer
}

// relay handles one relayed datagram. A packet of WireGuard for this gateway, or a fragment of one, is
// left at the beginning of b, with its size and where it came from.
func (p *Port) relay(e *envelopes, b []byte, tos byte) (size int, from conn.Endpoint) {
	c := &p.counters
	last := p.unseal(e, b)
	if last == nil {
		return 0, nil
	}
	source, to, inner := trust.GatewayID(b[relayFromAt:]), trust.GatewayID(b[relayToAt:]), b[relayAt:]
	switch {
	case inner[0] == typeRelay:
		c.format.Add(1)
	case to != p.own.ID && source != last.id, to == p.own.ID && source == last.id:
		c.format.Add(1) // spoofed sender
	case to != p.own.ID:
		p.forward(e, b, last, to, tos)
	case !last.relays.Load():
		c.relayRefused.Add(1)
	case p.peer(source) == nil:
		c.unknownKey.Add(1)
	case isWireGuard(inner), inner[0] == typeFragment:
		return copy(b, inner), p.relayEndpoints.note(last.id, source).with(tos)
	default:
		p.divert(inner, p.relayEndpoints.note(last.id, source))
	}
	return 0, nil
}
