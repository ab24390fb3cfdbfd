package overlay

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// roster is how things stand with every other gateway: whether it is known, proven,
// answers, and where. It hears that from the registry, the prover and the port, and
// tells those two whom there is to ask. What follows is for others, who are told of
// facts without a lock.
type roster struct {
	*board
	self     *self
	registry *registry
	port     peerPort
	prover   peerProver

	inDevice  func(GatewayID) bool               // whether the device was told of a gateway
	changed   func()                             // who answers, or with which key, is not as it was
	faded     func()                             // in the place of changed: one that nobody misses ceased to answer
	moved     func()                             // where gateways are is not as it was stored
	listed    func(*record.Record)               // a gateway is there, or has other addresses
	gone      func(GatewayID)                    // a gateway left, was revoked or has expired
	met       func()                             // a gateway was reached for the first time
	turned    func(id GatewayID, alive bool)     // a gateway began or ceased to answer
	restarted func(GatewayID, trust.ExchangeKey) // a gateway lost its sessions; the key is zero if the device has none
	placed    func()                             // others see this gateway elsewhere than before

	lines func(*record.Record) []via.Way // the ways over TLS to a gateway

	mu       sync.Mutex // guards all below; nothing is called under it
	peers    map[GatewayID]*peer
	saved    map[GatewayID]netip.AddrPort // where each was proven last, in this run or before
	observed map[GatewayID]netip.AddrPort // where others see this gateway
}

// peerPort is what the roster tells the port.
type peerPort interface {
	SetPeer(link.PeerKeys) error
	RemovePeer(GatewayID)
	SetPath(GatewayID, via.Way)
	SetFits(GatewayID, int) // longer packets go in pieces
	SetBoot(GatewayID, trust.BootID) error
	LineEnd(via.Way) netip.AddrPort // where a way over TLS leads
}

// peerProver is what the roster tells the prover.
type peerProver interface {
	RemovePeer(GatewayID)
	Kick(GatewayID) // asks it soon, at every address
	Ask(GatewayID)  // asks it at once, where it was last
	SetRests(GatewayID, bool)
	SetRelay(GatewayID, bool)
	SetLines(GatewayID, []via.Way) // to one that relays, over TLS
}

// openRoster reads where the run before has proven gateways.
func openRoster(g *registry) (*roster, error) {
	o := &roster{
		board: g.board, self: g.self, registry: g,
		peers: make(map[GatewayID]*peer), saved: make(map[GatewayID]netip.AddrPort), observed: make(map[GatewayID]netip.AddrPort),
	}
	proven := make(map[string]netip.AddrPort)
	if err := loadJSON(g.self.store, filePeers, &proven); err != nil {
		return nil, err
	}
	for text, addr := range proven {
		if id, err := trust.ParseGatewayID(text); err == nil && addr.IsValid() {
			o.saved[id] = addr
		}
	}
	return o, nil
}

// save stores where gateways were proven.
func (o *roster) save() error {
	o.mu.Lock()
	saved := maps.Clone(o.saved)
	o.mu.Unlock()
	proven := make(map[string]netip.AddrPort, len(saved))
	for id, addr := range saved {
		if _, known := o.registry.book.Get(id); known {
			proven[id.String()] = addr
		}
	}
	return saveJSON(o.self.store, filePeers, proven)
}

// standing is what routes and the device follow from.
type standing struct {
	proven, alive, steady bool
	key                   trust.ExchangeKey // of WireGuard, that the gateway may be configured with if it is proven
}

// standings returns how things stand with the gateway of each record, in the memory of room.
func (o *roster) standings(records []*record.Record, room []standing) []standing {
	o.mu.Lock()
	defer o.mu.Unlock()
	out := slices.Grow(room[:0], len(records))[:len(records)]
	for i, r := range records {
		key, proven := o.provenKeyLocked(r)
		out[i] = standing{key: key}
		if p := o.peers[r.ID]; p != nil {
			out[i].proven, out[i].alive, out[i].steady = p.proven && proven, p.alive, p.steady
		}
	}
	return out
}

// isNews notes that somebody says now that a gateway is gone, and reports whether
// that is news about one that answers here, or does not.
func (o *roster) isNews(id GatewayID, answers bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	now, state := time.Now(), o.peers[id]
	if state == nil || state.alive != answers || now.Sub(state.suspected) < suspicionPause {
		return false
	}
	state.suspected = now
	return true
}

// isProven reports whether a peer that answers has proven the address.
func (o *roster) isProven(addr netip.AddrPort) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, a := range o.saved {
		if p := o.peers[id]; a == addr && p != nil && p.near() {
			return true
		}
	}
	return false
}

// near reports whether a gateway answers where it was proven last, not through a relay or over TLS.
func (p *peer) near() bool { return p.alive && p.placed }

// knows reports whether a gateway is neither gone nor revoked.
func (o *roster) knows(id GatewayID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.peers[id] != nil
}

// missesSomebody reports whether a gateway that is known does not answer, or none
// is known.
func (o *roster) missesSomebody() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, p := range o.peers {
		if !p.alive {
			return true
		}
	}
	return len(o.peers) == 0
}

// answering says of every known gateway whether it answers probes.
func (o *roster) answering() map[GatewayID]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	out := make(map[GatewayID]bool, len(o.peers))
	for id, p := range o.peers {
		out[id] = p.alive
	}
	return out
}

// lastSeen returns where known gateways were proven last: those that answer there,
// and those that do not.
func (o *roster) lastSeen() (answering map[netip.AddrPort]bool, silent []netip.AddrPort) {
	answering = make(map[netip.AddrPort]bool)
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, addr := range o.saved {
		if p := o.peers[id]; p != nil && p.near() {
			answering[addr] = true
		} else if p != nil {
			silent = append(silent, addr)
		}
	}
	return answering, silent
}

// answers reports whether a gateway answers probes.
func (o *roster) answers(id GatewayID) bool {
	_, alive, _ := o.since(id)
	return alive
}

// since says how a gateway stands, and since when.
func (o *roster) since(id GatewayID) (proven, alive bool, since time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if p := o.peers[id]; p != nil {
		return p.proven, p.alive, p.since
	}
	return false, false, time.Time{}
}

// suspicionPause is how long after a suspicion about a gateway another one is
// not news. To find out oneself takes three to four seconds.
const suspicionPause = 5 * time.Second

// foundAt is where a gateway was proven last, in this run or the one before, and where
// it introduced itself from.
func (o *roster) foundAt(id GatewayID) []netip.AddrPort {
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []netip.AddrPort
	if a, ok := o.saved[id]; ok {
		out = append(out, a)
	}
	if p := o.peers[id]; p != nil && p.seen.IsValid() {
		out = append(out, p.seen)
	}
	return out
}

// lastAt is where a gateway was proven last, in this run or the one before, and where
// its last introduction came from.
func (o *roster) lastAt(id GatewayID) (proven, seen netip.AddrPort, known bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := o.peers[id]
	if p != nil {
		seen = p.seen
	}
	return o.saved[id], seen, p != nil
}

// everProven are the addresses where gateways were proven last.
func (o *roster) everProven() []netip.AddrPort {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Values(o.saved))
}

// observations are where others see this gateway.
func (o *roster) observations() map[GatewayID]netip.AddrPort {
	o.mu.Lock()
	defer o.mu.Unlock()
	return maps.Clone(o.observed)
}

// lastAddr is where a gateway was proven last.
func (o *roster) lastAddr(id GatewayID) netip.Addr {
	proven, _, _ := o.lastAt(id)
	return proven.Addr().Unmap()
}
