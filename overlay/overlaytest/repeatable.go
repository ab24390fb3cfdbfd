package overlaytest

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/planet"
)

// The first byte of a fragment (docs/dev/protocol.md, section 3), and the sizes of a WireGuard keepalive and of a probe
// that looks like a transport message.
const (
	typeFragment    = 0xA1
	keepaliveSize   = 32
	framedProbeSize = 144
)

// probeHeader is the type and the version of a probe.
var probeHeader = []byte{0x80, 1}

// repeatable is the state of Network.MakeRepeatable. Network.mu guards all fields.
type repeatable struct {
	began       time.Time           // when MakeRepeatable was called
	lastSent    map[pair]time.Time  // the time slot of the last packet of a program on each link
	lastArrival map[*Host]time.Time // the arrival of the last packet of a program at each host
}

// MakeRepeatable makes the packets of the programs that use the mesh repeatable. On the links of SetDistances, the loss,
// jitter and order of those packets then depend only on Options.Seed, the link, and the time since this call.
//
// The mesh's own traffic follows random keys and timers, so it must not affect those packets. After the call, that
// traffic gets only the delay, the MTU and the outages of a link. WireGuard handshakes take no time, and pass every
// outage. Relayed packets count as traffic of the mesh.
func (n *Network) MakeRepeatable() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.distances.repeatable = &repeatable{began: time.Now(), lastSent: make(map[pair]time.Time), lastArrival: make(map[*Host]time.Time)}
}

// carriesData reports whether a datagram carries a packet of a program. Such a datagram is a fragment, or a WireGuard
// transport message that is longer than a keepalive and is no framed probe.
func carriesData(b []byte) bool {
	isFragment := len(b) > 0 && b[0] == typeFragment
	hasPayload := len(b) > keepaliveSize && udp.IsTransport(b[0])
	isFramedProbe := len(b) == framedProbeSize && bytes.HasPrefix(b[4:], probeHeader)
	return isFragment || hasPayload && !isFramedProbe
}

// exempts reports whether a datagram is exempt from delay and outages. That is true for a WireGuard handshake message,
// and for the keepalive that confirms a handshake. The age of a session is random, so no packet of a program may ever
// wait for a handshake. Nothing is exempt if r is nil.
func (r *repeatable) exempts(b []byte) bool {
	return r != nil && len(b) >= keepaliveSize && b[0] <= udp.TypeTransportAES && !carriesData(b)
}

// sendControlLocked carries a datagram of the mesh itself in a repeatable run, without drawing a random number.
func (n *Network) sendControlLocked(h *Host, link planet.Link, d datagram) {
	d.at = time.Now()
	switch {
	case n.distances.repeatable.exempts(d.b):
		// A handshake takes no time and passes an outage.
	case link.Loss >= 1: // an outage
		n.countLostLocked(h)
		return
	default:
		// The sender's number adds a few nanoseconds, so that the replies of two peers never arrive at one instant.
		d.at = d.at.Add(link.Delay + time.Duration(h.number))
	}
	n.scheduleLocked(d)
}

// reseed gives a link new random numbers in each time slot, so that an extra packet does not shift the later draws.
// now is the start of the slot, which lasts for simhook.TimeSlot.
func (r *repeatable) reseed(p *shaper.Path, seed uint64, from, to *Host, now time.Time) {
	link := pair{from.addr, to.addr}
	if r.lastSent[link].Equal(now) {
		return
	}
	r.lastSent[link] = now
	var key [32]byte
	binary.BigEndian.PutUint64(key[0:], seed)
	binary.BigEndian.PutUint64(key[8:], from.directionKey(to))
	binary.BigEndian.PutUint64(key[16:], uint64(now.Sub(r.began)))
	p.Rand = rand.New(rand.NewChaCha8(key))
}

// scheduleInOrderLocked separates the packets that reach a host at one instant by a nanosecond. In a synctest bubble, the
// host has then processed each packet before the next arrives, so the scheduler does not decide which TCP segments are
// acknowledged together.
func (n *Network) scheduleInOrderLocked(r *repeatable, due []datagram) {
	slices.SortStableFunc(due, func(a, b datagram) int { return a.from.Compare(b.from) })
	for _, d := range due {
		d.at = time.Now()
		if last := r.lastArrival[d.to.host]; !last.Before(d.at) {
			d.at = last.Add(time.Nanosecond)
		}
		r.lastArrival[d.to.host] = d.at
		n.scheduleLocked(d)
	}
}
