package link

import (
	"sync/atomic"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// use is what the packets to a peer say about its path: that somebody needs it, and that
// its MTU matters.
type use struct {
	any, long atomic.Bool   // was told, and is not again until somebody looks
	longs     atomic.Uint32 // times that long was told
}

// longPacket is the least length of packets for which the MTU of a path matters, in bytes:
// the smallest that paths are measured for, 1,024, in WireGuard.
const longPacket = 1024 + 32

// Users are told of packets to a peer, by whoever sends them. They must not block.
type Users struct {
	// Any hears of the first packet after each probe.
	Any func(trust.GatewayID)
	// Long hears of the first long packet after each call of Port.Long.
	Long func(trust.GatewayID)
}

// OnUse says who is told.
func (p *Port) OnUse(u Users) { p.users.Store(&u) }

// Sent notes that packets of up to so many bytes went to the peer. It is for a device that
// does not send through the Bind.
func (e *Endpoint) Sent(longest int) {
	u, users := &e.use, e.port.users.Load()
	if !u.any.Load() && !u.any.Swap(true) && users != nil {
		users.Any(e.peer)
	}
	if longest >= longPacket && !u.long.Load() && !u.long.Swap(true) {
		u.longs.Add(1)
		if users != nil {
			users.Long(e.peer)
		}
	}
}

// Long is a number that is another one if long packets were sent to a peer since the last
// call. Safe for concurrent use.
func (p *Port) Long(peer trust.GatewayID) uint32 {
	pe := p.peer(peer)
	if pe == nil {
		return 0
	}
	defer pe.endpoint.use.long.Store(false)
	return pe.endpoint.use.longs.Load()
}

// keepalive is a datagram that says nothing: that of RFC 3948, section 2.3.
const keepalive = 0xFF

// KeepOpen sends one byte to a proven address, which nobody answers: translators and
// firewalls on the way go on letting in what comes from there. Safe for concurrent use.
func (p *Port) KeepOpen(to via.Way) {
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	pk.data[0] = keepalive
	_ = p.write(pk, pk.data[:1], p.ways.to(p.sock, to.Name()), nil) // counted
}
