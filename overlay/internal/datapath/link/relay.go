package link

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// A relayed datagram (docs/dev/protocol.md, section 6). Its seal is that of gossip between the
// two ends of this leg, over everything and with nothing inside: what is relayed has been
// sealed for its receiver.
//
// A transport message of WireGuard is authenticated from end to end. With typeRelayData it has no mesh tag, and the seal
// covers only its length, header and authentication tag (docs/decisions/0013-relay-authenticates-headers.md).
//
//	0      1         2                10           18           26      42            58               74
//	+------+---------+-----------------+------------+------------+-------+-------------+----------------+------
//	| 0xA0 | version |   mesh tag[8]   |  key ID[8] |  counter   | seal  |  from[16]   |     to[16]     | …
//	+------+---------+-----------------+------------+------------+-------+-------------+----------------+------
const (
	typeRelay     = 0xA0
	typeRelayData = 0xA2

	// transportHeader and transportTag are the two ends of a transport message (WireGuard paper, section 5.4.6).
	transportHeader, transportTag = 16, 16

	relaySealAt = counterAt + counterLen
	relayFromAt = relaySealAt + sealOverhead
	relayToAt   = relayFromAt + len(trust.GatewayID{})
	relayAt     = relayToAt + len(trust.GatewayID{})

	// RelayOverhead is how many bytes the relay header adds to a datagram.
	RelayOverhead = relayAt
)

func isRelayed(b []byte) bool { return b[0] == typeRelay || b[0] == typeRelayData }

func isTransport(b []byte) bool {
	return len(b) >= transportHeader+transportTag && binary.LittleEndian.Uint32(b) == typeTransport
}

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

// envelopes is the buffer of a batch that is sent to or through a relay, or received from one.
type envelopes struct {
	data    []byte
	list    [][]byte
	mac     [sealOverhead]byte
	nonce   [chacha20poly1305.NonceSize]byte
	covered [relayAt + transportHeader + transportTag + 2]byte // what the seal of typeRelayData covers

	// What was looked up for the last datagram of a received batch.
	key   keyID
	owner keyOwner
	from  *relayed
	pair  *pair // of list
	tos   byte  // of list
	now   time.Time
}

// leg leads from here to one gateway, directly.
type leg struct {
	peer     *peer
	session  *session
	endpoint conn.Endpoint
}

func (l leg) carriesECN() bool {
	_, tls := l.endpoint.(*tlsEndpoint)
	return !tls && l.peer.endpoint.ecn.Load()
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
		copy(d[relayFromAt:], p.own.ID[:])
		copy(d[relayToAt:], to.peer[:])
		e.list = append(e.list, d)
	}
	return p.sendLeg(e, e.list, relay, o)
}

// sendLeg seals relayed datagrams for one leg, and sends them.
func (p *Port) sendLeg(e *envelopes, datagrams [][]byte, l leg, o udp.Options) (udp.Result, error) {
	if !l.carriesECN() {
		o.TOS &^= udp.ECNMask
	}
	for _, d := range datagrams {
		p.seal(e, d, l)
	}
	return p.sock.write(datagrams, l.endpoint, o)
}

// flowOf is the udp.Options.Flow of what is relayed to or from a gateway. It is even and not zero.
func flowOf(id trust.GatewayID) uint64 { return binary.BigEndian.Uint64(id[:])<<2 | 2 }

// seal writes the part of a relayed datagram's header that belongs to one leg.
func (p *Port) seal(e *envelopes, d []byte, l leg) {
	clear(d[:relayFromAt])
	begin(d, typeRelay)
	if l.peer.relayData.Load() && isTransport(d[relayAt:]) {
		d[0] = typeRelayData
	}
	copy(d[headerLen:], l.session.keys.sendID[:])
	counter := l.peer.counter.Add(1)
	binary.BigEndian.PutUint64(d[counterAt:], counter)
	e.nonce = gossipNonce(counter)
	l.session.keys.send.Seal(e.mac[:0], e.nonce[:], nil, e.cover(d))
	copy(d[relaySealAt:], e.mac[:])
	if d[0] == typeRelay {
		p.tags.put(d[:relayAt])
	}
}

// cover returns what the seal of a relayed datagram covers.
func (e *envelopes) cover(d []byte) []byte {
	if d[0] == typeRelay {
		return d
	}
	b := append(append(e.covered[:0], d[:relayAt+transportHeader]...), d[len(d)-transportTag:]...)
	return binary.BigEndian.AppendUint16(b, uint16(len(d)))
}

// authenticate checks the seal of a relayed datagram, which it overwrites. It returns the sender of this leg, or the
// zero value after it has counted the datagram.
func (p *Port) authenticate(e *envelopes, b []byte) keyOwner {
	c := &p.counters
	switch {
	case b[0] == typeRelay:
		if !p.headed(b, relayAt) {
			return keyOwner{}
		}
		clear(b[tagAt:headerLen])
	case len(b) <= relayAt || !isTransport(b[relayAt:]):
		c.format.Add(1)
		return keyOwner{}
	}
	if key := keyID(b[headerLen:counterAt]); e.owner.session == nil || key != e.key {
		owner, _ := p.lookup(key)
		if owner.session == nil || // the key is unknown, or for probes
			(!owner.until.IsZero() && time.Now().After(owner.until)) { // the key of the peer's previous start has expired
			c.unknownKey.Add(1)
			return keyOwner{}
		}
		e.key = key
		e.owner = owner
	}
	e.nonce = gossipNonce(binary.BigEndian.Uint64(b[counterAt:]))
	copy(e.mac[:], b[relaySealAt:])
	clear(b[relaySealAt:relayFromAt])
	if _, err := e.owner.session.keys.receive.Open(nil, e.nonce[:], e.mac[:], e.cover(b)); err != nil {
		c.seal.Add(1)
		return keyOwner{}
	}
	return e.owner
}

// relay handles one relayed datagram. A packet of WireGuard for this gateway, or a fragment of one, is
// left at the beginning of b, with its size and where it came from.
func (p *Port) relay(e *envelopes, b []byte, tos byte) (size int, from conn.Endpoint) {
	c := &p.counters
	owner := p.authenticate(e, b)
	if owner.session == nil {
		return 0, nil
	}
	last := owner.peer
	source := trust.GatewayID(b[relayFromAt:])
	to := trust.GatewayID(b[relayToAt:])
	inner := b[relayAt:]
	known := e.from != nil && e.from.relay == last.id && e.from.peer == source
	switch {
	case !owner.session.fresh(binary.BigEndian.Uint64(b[counterAt:])):
		c.replay.Add(1)
	case isRelayed(inner):
		c.format.Add(1)
	case to != p.own.ID && source != last.id, to == p.own.ID && source == last.id:
		c.format.Add(1) // spoofed sender
	case to != p.own.ID:
		p.forward(e, b, source, to, tos)
	case !last.relays.Load():
		c.relayRefused.Add(1)
	case !known && p.peer(source) == nil:
		c.unknownKey.Add(1)
	default:
		if !known {
			e.from = p.relayEndpoints.note(last.id, source)
		}
		if isWireGuard(inner) || inner[0] == typeFragment {
			return copy(b, inner), e.from.with(tos)
		}
		p.divert(inner, e.from)
	}
	return 0, nil
}
