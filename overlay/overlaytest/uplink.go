package overlaytest

import (
	"bytes"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// Uplink describes the faults between a host and all other hosts. They occur outside of the host's NATs, so a lost
// datagram still refreshes its mapping. The zero value has no faults.
type Uplink struct {
	// LossIn and LossOut are the shares of datagrams that get lost, 0 to 1.
	LossIn, LossOut float64
	// StallIn and StallOut queue datagrams until SetUplink clears the field. A full queue drops further datagrams.
	StallIn, StallOut bool
}

// SetUplink replaces the faults of the host's uplink. The invariants of a World do not know of these faults.
func (h *Host) SetUplink(u Uplink) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	h.uplink = u
	if !u.StallIn {
		n.releaseLocked(&h.stalled.in)
	}
	if !u.StallOut {
		n.releaseLocked(&h.stalled.out)
	}
}

// releaseLocked delivers the datagrams of a stall at once, and empties the queue.
func (n *Network) releaseLocked(queue *[]datagram) {
	for _, d := range *queue {
		d.at = time.Now()
		n.scheduleLocked(d)
	}
	*queue = nil
}

// passUplinksLocked reports whether a datagram passes the uplinks of both hosts now. If not, it is lost or queued.
func (n *Network) passUplinksLocked(h *Host, from netip.AddrPort, to *socket, b []byte) bool {
	out, in := h.uplink, to.host.uplink
	var queue *[]datagram
	switch {
	case n.drawLossLocked(out.LossOut), n.drawLossLocked(in.LossIn):
		// The queue stays nil, so the datagram is counted as lost below.
	case out.StallOut:
		queue = &h.stalled.out
	case in.StallIn:
		queue = &to.host.stalled.in
	default:
		return true
	}
	if queue == nil || len(*queue) >= queueLength {
		n.countLostLocked(h)
		return false
	}
	*queue = append(*queue, datagram{from: from, to: to, b: bytes.Clone(b)})
	return false
}

// drawLossLocked returns true with the probability loss. It draws no random number if loss is zero.
func (n *Network) drawLossLocked(loss float64) bool { return loss > 0 && n.random.Float64() < loss }

// Renumber gives the gateway, or its outermost NAT, another public address, which must be unused. A NAT forgets its
// mappings. Host.Addr, by which links and cuts name the host, stays the same.
func (g *Gateway) Renumber(public netip.Addr) {
	if len(g.nats) > 0 {
		g.nats[0].renumber(public, g.behind[0])
	} else {
		g.host.renumber(public)
	}
	g.world.invariants.resetPathUptimes(g)
}

func (t *NAT) renumber(addr netip.Addr, o NATOptions) {
	n := t.network
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.nats, t.addr)
	t.addr = addr
	t.translator = natbox.New(addr, o.resolved())
	n.nats[addr] = t
}

func (h *Host) renumber(addr netip.Addr) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.reachable, h.current)
	h.current = addr
	n.reachable[addr] = h
}
