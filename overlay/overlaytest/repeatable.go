package overlaytest

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/planet"
)

// The first bytes of datagrams (docs/dev/protocol.md, section 3), and the size of a WireGuard keepalive.
const (
	typeTransport = 4
	typeFragment  = 0xA1
	keepaliveSize = 32
)

// repeatable is the state of Network.MakeRepeatable. Network.mu guards all fields.
type repeatable struct {
	began    time.Time
	lastSent map[pair]time.Time  // the last packet of a program on each link
	last     map[*Host]time.Time // the arrival of the last packet of a program at each host
}

// MakeRepeatable makes the loss, jitter and order of the programs' packets on the links of SetDistances a function of
// Options.Seed, of the link, and of the time since this call. The traffic of the mesh itself follows random keys and
// timers, so it must not affect those packets. From now on, that traffic gets only the delay, the MTU and the outages of
// a link, and WireGuard handshakes take no time and pass every outage. Relayed packets count as traffic of the mesh.
func (n *Network) MakeRepeatable() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.far.repeatable = &repeatable{began: time.Now(), lastSent: make(map[pair]time.Time), last: make(map[*Host]time.Time)}
}

func carriesData(b []byte) bool {
	return len(b) > 0 && b[0] == typeFragment || len(b) > keepaliveSize && b[0] == typeTransport
}

// exempts reports whether a datagram is a handshake message, or the keepalive that confirms a handshake. The age of a
// session is random, so no packet of a program may ever wait for a handshake. It is false if r is nil.
func (r *repeatable) exempts(b []byte) bool {
	return r != nil && len(b) >= keepaliveSize && b[0] <= typeTransport && !carriesData(b)
}

// sendControlLocked carries a datagram of the mesh itself.
func (n *Network) sendControlLocked(h *Host, link planet.Link, d datagram) {
	d.at = time.Now()
	switch {
	case n.far.repeatable.exempts(d.b):
	case link.Loss >= 1:
		n.loseLocked(h)
		return
	default:
		d.at = d.at.Add(link.Delay + time.Duration(h.number)) // the replies of two peers never arrive at one instant
	}
	n.launchLocked(d)
}

// reseed gives a link new random numbers in each time slot, so that an extra packet does not shift the later draws.
func (r *repeatable) reseed(p *shaper.Path, seed uint64, from, to *Host, now time.Time) {
	link := pair{from.addr, to.addr}
	if r.lastSent[link].Equal(now) {
		return
	}
	r.lastSent[link] = now
	var key [32]byte
	binary.BigEndian.PutUint64(key[0:], seed)
	binary.BigEndian.PutUint64(key[8:], from.towards(to))
	binary.BigEndian.PutUint64(key[16:], uint64(now.Sub(r.began)))
	p.Rand = rand.New(rand.NewChaCha8(key))
}

// launchInOrderLocked separates the packets that reach a host at one instant by a nanosecond. In a synctest bubble, the
// host has then processed each packet before the next arrives, so the scheduler does not decide which TCP segments are
// acknowledged together.
func (n *Network) launchInOrderLocked(r *repeatable, due []datagram) {
	slices.SortStableFunc(due, func(a, b datagram) int { return a.from.Compare(b.from) })
	for _, d := range due {
		d.at = time.Now()
		if last := r.last[d.to.host]; !last.Before(d.at) {
			d.at = last.Add(time.Nanosecond)
		}
		r.last[d.to.host] = d.at
		n.launchLocked(d)
	}
}
