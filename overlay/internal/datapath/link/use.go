package link

import (
	"sync/atomic"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// use tracks what the traffic to a peer says about its path: that the path is in use, and that its MTU matters.
// The prober (package path) needs both facts, but a callback for each packet would cost too much. So only the first
// packet causes a callback, and sets a flag that suppresses further callbacks until the prober asks again.
type use struct {
	// any says that Users.Any was called; a probe or AwaitUse clears it.
	// long says that Users.Long was called; Port.Long clears it.
	any, long atomic.Bool
	longs     atomic.Uint32 // how often long was set
}

// longPacket is the least length in bytes of a packet for which the MTU of a path matters. It is the smallest MTU that
// paths are measured for, 1,024, plus the overhead of WireGuard.
const longPacket = 1024 + 32

// Users has the callbacks that report traffic to a peer. The sending goroutine calls them, so they must not block.
type Users struct {
	// Any is called for the first packet after each probe.
	Any func(trust.GatewayID)
	// Long is called for the first long packet after each call of Port.Long.
	Long func(trust.GatewayID)
}

// OnUse sets the callbacks.
func (p *Port) OnUse(u Users) { p.users.Store(&u) }

// Sent reports that packets of up to longest bytes went to the peer, and calls the Users. The Bind calls Sent by itself;
// a device that does not send through the Bind must call it.
func (e *Endpoint) Sent(longest int) {
	u := &e.use
	users := e.port.users.Load()
	// Load comes before Swap, so that the usual packet causes no atomic write.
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

// AwaitUse makes the Port report the next packet to a peer to Users.Any. Safe for concurrent use.
func (p *Port) AwaitUse(peer trust.GatewayID) {
	if pe := p.peer(peer); pe != nil {
		pe.endpoint.use.any.Store(false)
	}
}

// Long returns a counter that changes if long packets were sent to a peer since the last call. Safe
// for concurrent use.
func (p *Port) Long(peer trust.GatewayID) uint32 {
	pe := p.peer(peer)
	if pe == nil {
		return 0
	}
	defer pe.endpoint.use.long.Store(false)
	return pe.endpoint.use.longs.Load()
}

// keepalive is the NAT keepalive of RFC 3948, section 2.3.
const keepalive = 0xFF

// SendKeepalive sends a one-byte NAT keepalive to a validated address. It gets no reply, and keeps NAT
// mappings and firewall state alive. Safe for concurrent use.
func (p *Port) SendKeepalive(to via.Path) {
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	pk.data[0] = keepalive
	_ = p.write(pk, pk.data[:1], p.sources.forTraffic(p.sock, to.Name()), nil) // write counts a failure
}
